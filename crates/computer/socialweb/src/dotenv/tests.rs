use super::*;
use crate::compose::tests::Fixture;

/// Files, and the value that each gives to `A_`.
const CASES: [(&str, &str); 20] = [
    ("\u{feff}A_=1\r\nB_=2\r\n", "1"),
    ("# note\n\n  export  A_ = two words \n#A_=3", "two words"),
    ("A_=1\nA_: b=c", "b=c"),
    ("A_=\nB_=1", ""),
    ("A_=live # note", "live"),
    ("A_= #a#b\t#c", "#a#b\t#c"),
    ("A_=\" s3cret # \" # note", " s3cret # "),
    ("A_=it's \"é\" a\\n", "it's \"é\" a\\n"),
    (r#"A_="\n\t\\\"\$B_\q\0101""#, "\n\t\\\"$B_\\qA"),
    (r"A_='\'\n$B_ $$\\'", r"'\n$B_ $$\\"),
    ("A_=\"one \r\n#two\"\r\nB_=1", "one \r\n#two"),
    ("A_='one\n\nB_=two\n'", "one\n\nB_=two\n"),
    ("A_=$$a $ $1 a$", "$a $ $1 a$"),
    ("B_='$x'\nA_=\"$B_/${B_}y\"", "$x/$xy"),
    ("B_=\nA_=${B_:-a}${B_-b}${B_:+c}${B_+d}${B_?e}", "ad"),
    ("A_=${B_:-${C_:-x}y}z", "xyz"),
    ("A_=${B_:-a{b}c}d", "a{b}cd"),
    ("PATH\nUNSET_\nA_=${PATH:+set}", "set"),
    ("export=1\na.b-c[0]=2\nA_=yes", "yes"),
    ("B_=1e999\nC_=null\nA_=0x1234567890abcdef123456", "0x1234567890abcdef123456"),
];

fn parse_text(text: &str) -> Result<BTreeMap<String, String>> {
    Ok(parse(text.as_bytes(), Some(&|name: &str| std::env::var(name).ok()))?)
}

#[test]
fn values_are_decoded() {
    for (text, expected) in CASES {
        assert_eq!(parse_text(text).unwrap()["A_"], expected, "{text:?}");
    }
}

#[test]
fn values_are_those_of_compose() {
    const PIECES: [&str; 14] = ["a", " ", "#", "\\", "\\n", "'", "\"", "$", "${B_}", "${C_:-x}", "=", "é", "\n", "\t"];
    let Some(fixture) = Fixture::new() else { return };
    let mut combinations = String::from("B_=b\n");
    for (style, quote) in ["", "'", "\""].iter().enumerate() {
        for number in 0..PIECES.len().pow(3) {
            let value = [0, 1, 2].map(|place| PIECES[number / PIECES.len().pow(place) % PIECES.len()]).concat();
            let line = format!("V{style}_{number}={quote}{value}{quote}\n");
            if parse_text(&format!("B_=b\n{line}")).is_ok_and(|variables| variables.len() == 2) {
                combinations.push_str(&line);
            }
        }
    }
    for text in CASES.iter().map(|(text, _)| *text).chain([combinations.as_str()]) {
        let variables = read(&fixture.write("app.env", text)).unwrap();
        let expected = fixture.service("image: app, env_file: app.env").unwrap().0.variables;
        assert_eq!(variables.len(), expected.len());
        for (name, value) in variables {
            assert_eq!(Some(value), expected[&name], "{:?}", text.lines().find(|line| line.starts_with(&name)));
        }
    }
}

#[test]
fn errors_name_the_line_and_no_value() {
    for (text, expected) in [
        ("A_='a\nb'\nB_=\"hunter2", "line 3: the value has no closing quote"),
        ("\r\nhunter2 b=1", "line 2: expected NAME=VALUE"),
        ("=hunter2", "line 1: expected NAME=VALUE"),
        ("A_=\"a\"hunter2", "text follows"),
        ("A_=a$hunter2", "unset variable"),
        ("A_=${hunter2", "not closed"),
        ("A_=${B_:?hunter2}", "requires the variable B_"),
        ("A_=${hunter2é}", "expected `${NAME}`"),
        ("# a\rA_=hunter2\r", "CR alone"),
        ("A\0=\0", "not UTF-8"),
        (&format!("A_={}{}", "${B_:-".repeat(99), "}".repeat(99)), "nests"),
        (&format!("A_=hunter2\n{}", "A_=$A_$A_\n".repeat(64)), "larger than"),
    ] {
        let message = format!("{:#}", parse_text(text).unwrap_err());
        assert!(message.contains(expected) && !message.contains("hunter2"), "{text:?}: {message}");
    }
}
