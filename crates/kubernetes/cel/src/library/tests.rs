//! Tests of `library`.
#![allow(clippy::unwrap_used)]

use super::*;
use crate::testing::{assert_errors, assert_true, evaluate};
use crate::{Authorizer, Budget, Check, Decision, Environment, Type, Value};

#[test]
fn signatures_are_well_formed() {
    // The first lookup parses every signature.
    assert!(!overloads("size").is_empty());
    assert!(overloads("sized").is_empty());
}

#[test]
fn evaluates_conversion_functions() {
    assert_true(&[
        "int('-5') == -5 && int(5u) == 5 && int(-5.9) == -5 && int(timestamp('1970-01-01T00:01:00Z')) == 60",
        "uint('5') == 5u && uint(5) == 5u && uint(5.9) == 5u",
        "double('1.5') == 1.5 && double(2) == 2.0 && double('-Infinity') < 0.0",
        "string(5) == '5' && string(-1.5) == '-1.5' && string(5u) == '5' && string(true) == 'true'",
        "string(1e6) == '1e+06' && string(123456.0) == '123456' && string(0.00001) == '1e-05'",
        "string(0.0001) == '0.0001'",
        "string(b'abc') == 'abc' && bytes('é').size() == 2 && string(duration('1m1ms')) == '60.001s'",
        "string(timestamp('2024-01-01T01:00:00.500+01:00')) == '2024-01-01T00:00:00.5Z'",
        "bool('true') && !bool('0')",
        "string(ip('::1')) == '::1' && string(cidr('10.0.0.0/8')) == '10.0.0.0/8'",
    ]);
    assert_errors(&[
        ("int('a')", "type conversion error from 'string' to 'int'"),
        ("int(1e99)", "integer overflow"),
        ("int(18446744073709551615u)", "integer overflow"),
        ("uint(-1)", "unsigned integer overflow"),
        ("uint(-0.5)", "unsigned integer overflow"),
        ("string(b'\\xff')", "invalid UTF-8 in bytes, cannot convert to string"),
        ("bool('yes')", "type conversion error from 'string' to 'bool'"),
    ]);
}

#[test]
fn evaluates_time_functions() {
    assert_true(&[
        "timestamp('2024-02-29T13:45:59.123Z').getFullYear() == 2024",
        "timestamp('2024-02-29T13:45:59.123Z').getMonth() == 1",
        "timestamp('2024-02-29T13:45:59.123Z').getDate() == 29",
        "timestamp('2024-02-29T13:45:59.123Z').getDayOfMonth() == 28",
        "timestamp('2024-02-29T13:45:59Z').getDayOfYear() == 59",
        "timestamp('2024-02-29T13:45:59.123Z').getDayOfWeek() == 4",
        "timestamp('2024-03-03T00:00:00Z').getDayOfWeek() == 0",
        "timestamp('2024-02-29T13:45:59.123Z').getHours() == 13",
        "timestamp('2024-02-29T13:45:59.123Z').getMinutes() == 45",
        "timestamp('2024-02-29T13:45:59.123Z').getSeconds() == 59",
        "timestamp('2024-02-29T13:45:59.123Z').getMilliseconds() == 123",
        "timestamp('2024-07-01T00:00:00Z').getHours('Europe/Berlin') == 2",
        "timestamp('2024-07-01T00:00:00Z').getHours('-02:30') == 21",
        "timestamp('2024-07-01T00:00:00Z').getMinutes('-02:30') == 30",
        "timestamp('2024-07-01T00:00:00Z').getDate('US/Central') == 30",
        "duration('90m').getHours() == 1 && duration('90m').getMinutes() == 90",
        "duration('1.5s').getMilliseconds() == 1500",
        "timestamp('2024-03-01T00:00:00Z') - timestamp('2024-02-28T00:00:00Z') == duration('48h')",
        "timestamp('2024-03-01T00:00:00Z') - duration('1s') == timestamp('2024-02-29T23:59:59Z')",
        "duration('1h') + duration('-30m') == duration('30m') && duration('1h') - duration('1h') == duration('0')",
        "timestamp('9999-12-31T23:59:59Z') > timestamp('0001-01-01T00:00:00Z')",
        "timestamp(0) == timestamp('1970-01-01T00:00:00Z')",
        "duration('1h2m3.5s') == duration('3723500ms') && duration('-1.5h') == duration('-5400s')",
        "duration('100us') == duration('100µs')",
    ]);
    for invalid in [
        "2024-01-01",
        "2024-01-01 00:00:00Z",
        "2024-01-01T00:00:00",
        "2024-13-01T00:00:00Z",
        "2024-01-01T00:00Z",
        "2024-01-01T00:00:00.Z",
    ] {
        let source = format!("timestamp(dyn('{invalid}'))");
        assert!(
            evaluate(&source).unwrap_err().to_string().starts_with("type conversion error from 'string'"),
            "{invalid}"
        );
    }
    for invalid in ["", "1", "h", "1h-2m", "1.2.3s", "3000000h", "1d", "."] {
        let source = format!("duration(dyn('{invalid}'))");
        assert!(
            evaluate(&source).unwrap_err().to_string().starts_with("type conversion error from 'string'"),
            "{invalid}"
        );
    }
    assert_errors(&[("timestamp(0).getHours('Nowhere')", "unknown time zone Nowhere")]);
}

#[test]
fn evaluates_string_functions() {
    assert_true(&[
        "'hello'.contains('ell') && 'hello'.startsWith('he') && 'hello'.endsWith('lo') && !'a'.contains('b')",
        "'añb'.charAt(1) == 'ñ' && 'ab'.charAt(2) == ''",
        "'añbab'.indexOf('b') == 2 && 'añbab'.indexOf('b', 3) == 4 && 'ab'.indexOf('x') == -1",
        "'ab'.indexOf('') == 0",
        "'añbab'.lastIndexOf('b') == 4 && 'añbab'.lastIndexOf('b', 3) == 2 && 'ab'.lastIndexOf('x') == -1",
        "'ab'.lastIndexOf('') == 2",
        "'aXñ'.lowerAscii() == 'axñ' && 'axñ'.upperAscii() == 'AXñ' && ' a b\\n'.trim() == 'a b'",
        "'añb'.reverse() == 'bña'",
        "'a-b-c'.replace('-', '+') == 'a+b+c' && 'a-b-c'.replace('-', '', 1) == 'ab-c'",
        "'ab'.replace('', '_') == '_a_b_'",
        "'a-b-c'.split('-') == ['a', 'b', 'c'] && 'a-b-c'.split('-', 2) == ['a', 'b-c']",
        "'añ'.split('') == ['a', 'ñ']",
        "'a-b'.split('-', 0) == [] && 'a-b'.split('-', -1) == ['a', 'b'] && ''.split(',') == ['']",
        "'abc'.split('', 2) == ['a', 'bc']",
        "'añbc'.substring(1) == 'ñbc' && 'añbc'.substring(1, 3) == 'ñb' && 'ab'.substring(2) == ''",
        "['a', 'b'].join() == 'ab' && ['a', 'b'].join(', ') == 'a, b' && [].join('x') == ''",
        "jsonpatch.escapeKey('example.com/a~b') == 'example.com~1a~0b'",
        r#"strings.quote("a\"b\n\\") == '"a\\"b\\n\\\\"'"#,
    ]);
    assert_errors(&[
        ("'ab'.charAt(3)", "index out of range: 3"),
        ("'ab'.substring(3)", "index out of range: 3"),
        ("'ab'.substring(2, 1)", "invalid substring range. start: 2, end: 1"),
        ("'ab'.indexOf('a', -1)", "index out of range: -1"),
    ]);
}

#[test]
fn formats_text() {
    assert_true(&[
        "'%s is %d%%'.format(['x', 5]) == 'x is 5%'",
        "'%s %s %s %s'.format([1.5, true, null, b'xyz']) == '1.5 true null xyz'",
        "'%s'.format([dyn(['a', 3.14, null, [9, 8]])]) == '[\"a\", 3.140000, null, [9, 8]]'",
        "'%s'.format([{'b': duration('2h'), 'a': timestamp('2023-02-03T23:31:20Z')}]) \
         == '{\"a\":timestamp(\"2023-02-03T23:31:20Z\"), \"b\":duration(\"7200s\")}'",
        "'%.3f %f'.format([1.2345, 2.71828]) == '1.234 2.718280' && '%.1f'.format([-1234567.0]) == '-1,234,567.0'",
        "'%.6e'.format([1052.032911275]) == '1.052033\\u202f×\\u202f10⁰³' && '%f'.format(['-Infinity']) == '-∞'",
        "'%b %o %x %X'.format([5, 11, 30, 'Hello']) == '101 13 1e 48656C6C6F' && '%x'.format([-30]) == '-1e'",
        "'%s'.format([type('a')]) == 'string' && '%b'.format([true]) == '1'",
    ]);
    assert_errors(&[
        ("'%d %d'.format([1])", "index 1 out of range"),
        ("'%a'.format([1])", "could not parse formatting clause: unrecognized formatting clause \"a\""),
        ("'%'.format([1])", "could not parse formatting clause: unexpected end of string"),
        (
            "'%d'.format(['a'])",
            "error during formatting: decimal clause can only be used on integers, was given string",
        ),
    ]);
}

#[test]
fn evaluates_list_functions() {
    assert_true(&[
        "[1, 2, 2].isSorted() && !['b', 'a'].isSorted() && [].isSorted()",
        "[1, 2].sum() == 3 && [1.5, 2.5].sum() == 4.0 && [duration('1m'), duration('1s')].sum() == duration('61s')",
        "[].sum() == 0 && [1.0].filter(x, false).sum() + 1.5 == 1.5 && dyn([1.5, 1.0]).sum() == 2.5",
        "[3, 1, 2].min() == 1 && ['a', 'c', 'b'].max() == 'c'",
        "[1, 2, 2].indexOf(2) == 1 && [1, 2, 2].lastIndexOf(2) == 2 && [1].indexOf(3) == -1",
        "[3, 1, 2].sort() == [1, 2, 3] && [1, 2, 1, 3, 2].distinct() == [1, 2, 3]",
        "[1, 2, 3].reverse() == [3, 2, 1]",
        "[1, 2, 3, 4].slice(1, 3) == [2, 3] && [1].slice(0, 0) == [] && lists.range(3) == [0, 1, 2]",
        "[[1, 2], [3]].flatten() == [1, 2, 3] && [[[1]], [[2, 3]]].flatten(2) == [1, 2, 3]",
    ]);
    assert_errors(&[
        ("[].min()", "min called on empty list"),
        ("[1].slice(0, 2)", "cannot slice(0, 2), list is length 1"),
        ("[1].slice(1, 0)", "cannot slice(1, 0), start index must be less than or equal to end index"),
        ("[1].slice(-1, 0)", "cannot slice(-1, 0), negative indexes not supported"),
        ("[dyn(1), 'a'].sort()", "list elements must have the same type"),
        ("[0.0 / 0.0, 1.0].sort()", "NaN values cannot be ordered"),
        ("lists.range(-1)", "lists.range: size must be non-negative, got -1"),
    ]);
}

#[test]
fn evaluates_regex_functions() {
    assert_true(&[
        r"'foobar'.matches('^fo+b') && matches('foo', 'o$') && !'a'.matches('^b')",
        r"'abc 123'.find('[0-9]+') == '123' && 'abc'.find('x') == ''",
        r"'1 22 333'.findAll('[0-9]+') == ['1', '22', '333'] && '1 22 333'.findAll('[0-9]+', 2) == ['1', '22']",
        // RE2 semantics.
        r"'٣'.matches(r'^\D$') && 'é'.matches(r'^\W$') && '\u00a0'.matches(r'^\S$') && 'x-y'.matches(r'\bx\b')",
        r"'a{b'.matches('a{b') && 'a{1}'.matches(r'^a\{1}$') && 'aa'.matches('^a{2}$') && 'a{,2}'.matches('^a{,2}$')",
        r"'[&-~]'.matches(r'^[[&~\-\]]+$') && 'x'.matches('[^[:digit:]]') && '-'.matches('^[a-]$')",
        r"','.matches('[+--/]')",
        r"'a.b'.matches(r'\Qa.b\E') && 'A'.matches(r'\x41') && 'A'.matches(r'\101') && '<a>'.matches(r'\<a\>')",
        r"'é'.matches(r'^\pL$')",
        r"'5%'.matches(r'^[\d\s%]+$') && 'a]b'.matches('^[]a-b]+$') && !'d'.matches(r'[^\w]')",
        r"'x'.matches(dyn('^x$'))",
    ]);
    assert_errors(&[("'x'.matches(dyn('('))", "error parsing regexp: `(`")]);
    for invalid in ["(", "[a", "a**b)", r"\", "[z-a]", "x{99999}", "(?P<n", "((((a{99}){99}){99}){99})"] {
        assert_eq!(
            pattern::Pattern::compile(invalid, &mut crate::Budget::default()).unwrap_err().to_string(),
            format!("error parsing regexp: `{invalid}`")
        );
    }
}

#[test]
fn evaluates_ip_and_cidr_functions() {
    assert_true(&[
        "ip('127.0.0.1').family() == 4 && ip('::1').family() == 6 && isIP('1.2.3.4') && !isIP('1.2.3')",
        "!isIP('01.2.3.4')",
        "!isIP('fe80::1%eth0') && !isIP('::ffff:1.2.3.4') && ip('2001:db8::0:1') == ip('2001:DB8::1')",
        "ip.isCanonical('2001:db8::abcd') && !ip.isCanonical('2001:DB8::ABCD')",
        "ip('0.0.0.0').isUnspecified() && ip('127.0.0.1').isLoopback() && ip('224.0.0.1').isLinkLocalMulticast()",
        "ip('ff02::1').isLinkLocalMulticast() && ip('169.254.169.254').isLinkLocalUnicast()",
        "ip('fe80::1').isLinkLocalUnicast()",
        "ip('192.168.0.1').isGlobalUnicast() && !ip('255.255.255.255').isGlobalUnicast()",
        "!ip('ff00::1').isGlobalUnicast()",
        "cidr('192.168.0.0/24').containsIP('192.168.0.1') && !cidr('192.168.0.0/24').containsIP(ip('192.168.1.1'))",
        "cidr('192.168.0.0/24').containsCIDR('192.168.0.0/25')",
        "!cidr('192.168.0.0/24').containsCIDR(cidr('192.168.0.0/23'))",
        "cidr('192.168.0.1/24').ip() == ip('192.168.0.1')",
        "cidr('192.168.0.1/24').masked() == cidr('192.168.0.0/24')",
        "cidr('::1/0').masked().prefixLength() == 0 && cidr('::/0').containsIP('1::')",
        "!cidr('::/0').containsIP('1.1.1.1')",
        "isCIDR('10.0.0.0/8') && !isCIDR('10.0.0.0/33') && !isCIDR('10.0.0.0') && !isCIDR('10.0.0.0/08')",
        "!isCIDR('::/+1')",
    ]);
    assert_errors(&[("ip(dyn('fe80::1%a'))", "IP address \"fe80::1%a\" with zone value is not allowed")]);
}

#[test]
fn evaluates_url_functions() {
    assert_true(&[
        "url('https://user@example.com:80/a%20b?k=v#f').getHost() == 'example.com:80' && isURL('/path')",
        "!isURL('a b')",
        "url('https://example.com:80/').getHostname() == 'example.com'",
        "url('https://example.com:80/').getPort() == '80'",
        "url('https://[::1]:80/').getHostname() == '::1' && url('https://[::1]/').getPort() == ''",
        "url('HTTPS://a').getScheme() == 'https'",
        "url('https://example.com/path with spaces/').getEscapedPath() == '/path%20with%20spaces/'",
        "url('https://a').getEscapedPath() == ''",
        "url('https://a/?k1=a&k2=b&k2=c+d&k3').getQuery() == {'k1': ['a'], 'k2': ['b', 'c d'], 'k3': ['']}",
        "url('/a?b=c').getQuery()['b'] == ['c'] && url('/a').getHost() == ''",
        "url('mailto:a@b').getScheme() == 'mailto'",
        "!isURL('') && !isURL('../a') && !isURL('https://a:b/') && !isURL('https://a b/') && !isURL('/%zz')",
        "!isURL('https:://kubernetes.io/') == false",
    ]);
}

#[test]
fn evaluates_quantity_functions() {
    assert_true(&[
        "quantity('200M') == quantity('0.2G') && quantity('50M').isLessThan(quantity('50Mi'))",
        "isQuantity('1.5Gi') && !isQuantity('1.5GG')",
        "quantity('50k').add(quantity('20')) == quantity('50020') && quantity('50k').sub(20) == quantity('49980')",
        "quantity('50k').compareTo(quantity('1')) == 1 && quantity('-5').sign() == -1 && sign(quantity('0')) == 0",
        "quantity('50k').asInteger() == 50000 && quantity('50').isInteger() && !quantity('1.5').isInteger()",
        "quantity('1.5').asApproximateFloat() == 1.5 && quantity('50.703k').asApproximateFloat() == 50703.0",
        "quantity('2Ki').asApproximateFloat() == 2048.0 && quantity('100u').asApproximateFloat() == 0.0001",
        "quantity('3e6').asApproximateFloat() == 3000000.0",
    ]);
    assert_errors(&[("quantity('1.5').asInteger()", "cannot convert value to integer")]);
}

#[test]
fn evaluates_semver_functions() {
    assert_true(&[
        "semver('1.2.3').major() == 1 && semver('1.2.3').minor() == 2 && semver('1.2.3').patch() == 3",
        "isSemver('1.0.0-alpha.1+b.5') && !isSemver('v1.0') && !isSemver('1.0') && !isSemver('01.0.0')",
        "!isSemver('1.0.0-') && !isSemver('1.0.0-01')",
        "isSemver('v1.0', true) && semver('v1.2', true) == semver('1.2.0')",
        "semver('01.02.03', true) == semver('1.2.3') && !isSemver('1.0-a', true)",
        "semver('1.0.0-alpha').isLessThan(semver('1.0.0'))",
        "semver('1.0.0-2').isLessThan(semver('1.0.0-11')) && semver('1.0.0-2').isLessThan(semver('1.0.0-a'))",
        "semver('1.2.3').compareTo(semver('1.2.3+x')) == 0 && semver('2.0.0').isGreaterThan(semver('1.9.9'))",
    ]);
}

#[test]
fn evaluates_named_format_functions() {
    assert_true(&[
        "!format.dns1123Label().validate('my-label').hasValue()",
        "format.dns1123Label().validate('My_Label').value().size() == 1",
        "format.named('uuid').value().validate('123').value() == ['does not match the UUID format']",
        "!format.named('foo').hasValue()",
        "!format.named('uuid').value().validate('123e4567-e89b-12d3-a456-426614174000').hasValue()",
        "!format.dns1123LabelPrefix().validate('prefix-').hasValue()",
        "format.dns1123Label().validate('prefix-').hasValue()",
        "!format.date().validate('2021-01-01').hasValue() && format.date().validate('2021-02-30').hasValue()",
        "!format.datetime().validate('2021-01-01T00:00:00Z').hasValue()",
        "!format.byte().validate('aGVsbG8=').hasValue()",
        "format.uri().validate('foo').hasValue() && !format.uri().validate('http://example.com').hasValue()",
        "format.dns1035Label() == format.named('dns1035Label').value()",
    ]);
}

#[test]
fn evaluates_set_math_and_base64_functions() {
    assert_true(&[
        "sets.contains([1, 2, 3], [2, 3]) && !sets.contains([1], [2]) && sets.contains([], [])",
        "sets.equivalent([1, 2], [2, 1, 1]) && !sets.equivalent([1], [1, 2]) && sets.intersects([1, 2], [2])",
        "!sets.intersects([1], [])",
        "math.greatest(1, 5) == 5 && math.least(1.5, 2) == 1.5 && math.greatest([1, 7, 3]) == 7",
        "math.least(-3) == -3",
        "math.abs(-5) == 5 && math.ceil(1.2) == 2.0 && math.floor(-1.2) == -2.0 && math.round(1.5) == 2.0",
        "math.sign(-2.5) == -1.0",
        "base64.encode(b'hello') == 'aGVsbG8=' && base64.decode('aGVsbG8=') == b'hello'",
        "base64.decode('aGVsbG8') == b'hello'",
    ]);
}

#[test]
fn authorizer_checks() {
    #[derive(Debug)]
    struct ReadOnlyAuthorizer;
    impl Authorizer for ReadOnlyAuthorizer {
        fn authorize(&self, check: &Check) -> Decision {
            let Check { group, resource, namespace, verb, service_account, .. } = check;
            let subject = service_account.as_ref().map_or("user", |(_, name)| name.as_str());
            let path = check.path.as_deref().unwrap_or_default();
            let reason = format!("{subject} {verb} {group}/{resource} {namespace}{path}");
            Decision { allowed: verb == "get", reason, error: None }
        }
    }
    let environment = Environment::new()
        .variable("authorizer", Type::AUTHORIZER)
        .variable("authorizer.requestResource", Type::RESOURCE_CHECK);
    let request = Check { resource: "pods".into(), namespace: "a".into(), ..Check::default() };
    let variables = [
        ("authorizer", Value::authorizer(&ReadOnlyAuthorizer)),
        ("authorizer.requestResource", Value::resource_check(&ReadOnlyAuthorizer, request)),
    ];
    for source in [
        "authorizer.group('apps').resource('deployments').namespace('default').check('get').allowed()",
        "authorizer.group('').resource('pods').subresource('log').check('create').reason() == 'user create /pods '",
        "authorizer.path('/healthz').check('get').reason() == 'user get / /healthz'",
        "authorizer.serviceAccount('ns', 'robot').group('').resource('pods').check('get').reason().startsWith('robot')",
        "!authorizer.requestResource.check('delete').allowed() && !authorizer.requestResource.check('get').errored()",
        "authorizer.requestResource.check('delete').error() == ''",
    ] {
        let program = environment.compile(source).unwrap();
        assert!(program.estimate().min >= 350_000, "{source}");
        let result = program.evaluate(&variables, &mut Budget::default());
        assert_eq!(result.map(|value| value.as_bool()), Ok(Some(true)), "{source}");
    }
}
