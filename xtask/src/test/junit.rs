//! Reads the JUnit report that nextest writes.
//!
//! libtest cannot skip a test that has started. Such a test passes, and prints its reason with `test_support::skip!`.

use super::report::{Outcome, Report, TestResult};
use anyhow::{Context, Result};
use std::time::Duration;
use test_artifacts::{SKIPPED_CHECK_PREFIX, SKIPPED_TEST_PREFIX};

/// The XML entities that nextest writes. `&amp;` must be replaced last.
const ENTITIES: [(&str, &str); 5] = [("&lt;", "<"), ("&gt;", ">"), ("&quot;", "\""), ("&apos;", "'"), ("&amp;", "&")];

/// Parses a report. Text and attributes are escaped, so each `<` starts a tag.
pub(super) fn parse(xml: &str) -> Result<Report> {
    let results = xml.split("<testcase").skip(1).map(parse_test_case).collect::<Result<_>>()?;
    Ok(Report { results, ..Report::default() })
}

fn parse_test_case(text: &str) -> Result<TestResult> {
    let (attributes, content) = text.split_once('>').context("a <testcase> tag is incomplete")?;
    let attribute = |name: &str| {
        let value = between(attributes, &format!(" {name}=\""), "\"");
        value.map(unescape).with_context(|| format!("a <testcase> has no {name}"))
    };
    let stderr = unescape(between(content, "<system-err>", "</system-err>").unwrap_or_default());
    let reasons = |prefix: &str| {
        let mut reasons: Vec<_> = stderr.lines().filter_map(|line| line.strip_prefix(prefix)).collect();
        reasons.dedup();
        reasons.into_iter().map(str::to_owned).collect::<Vec<_>>()
    };
    let outcome = if content.contains("<failure") || content.contains("<error") {
        Outcome::Failed
    } else {
        reasons(SKIPPED_TEST_PREFIX).into_iter().next().map_or(Outcome::Passed, Outcome::Skipped)
    };
    let output = if outcome == Outcome::Failed { failure_output(content, &stderr) } else { String::new() };
    Ok(TestResult {
        failure_rate: None,
        binary: attribute("classname")?,
        name: attribute("name")?,
        outcome,
        duration: Duration::try_from_secs_f64(attribute("time")?.parse()?)?,
        skipped_checks: reasons(SKIPPED_CHECK_PREFIX),
        output,
    })
}

/// Returns what a test has printed, without libtest's summary, and then how it has ended, such as `test timeout`.
fn failure_output(content: &str, stderr: &str) -> String {
    let stdout = unescape(between(content, "<system-out>", "</system-out>").unwrap_or_default());
    let stdout = stdout.rsplit_once("\nfailures:\n\nfailures:\n").map_or(stdout.as_str(), |(start, _)| start);
    let tag = between(content, "<failure", ">").or_else(|| between(content, "<error", ">")).unwrap_or_default();
    let kind = unescape(between(tag, " type=\"", "\"").unwrap_or_default());
    format!("{stdout}\n{stderr}\n{kind}")
}

fn between<'a>(text: &'a str, start: &str, end: &str) -> Option<&'a str> {
    let (_, rest) = text.split_once(start)?;
    Some(rest.split_once(end)?.0)
}

fn unescape(text: &str) -> String {
    ENTITIES.iter().fold(text.to_owned(), |text, (entity, character)| text.replace(entity, character))
}

#[cfg(test)]
mod tests {
    use super::*;

    const REPORT: &str = r#"<?xml version="1.0" encoding="UTF-8"?>
<testsuites name="nextest-run" tests="5" failures="1" errors="1" time="9.0">
    <testsuite name="store::it" tests="5" disabled="0" errors="1" failures="1">
        <testcase name="a::passes" classname="store::it" timestamp="2026-01-01T00:00:00Z" time="1.500"/>
        <testcase name="a::skips" classname="store::it" time="0.010">
            <system-out>running 1 test</system-out>
            <system-err>a log line
skipped: needs &quot;root&quot; &amp;&amp; &lt;nft&gt;
</system-err>
        </testcase>
        <testcase name="a::skips_a_check" classname="store::it" time="0.010">
            <system-err>skipped a check: no promtool
the run was skipped: &lt;failure&gt;</system-err>
        </testcase>
        <testcase name="a::times_out" classname="store::it" time="600.0">
            <failure type="test timeout"/>
            <system-err>skipped: needs root</system-err>
        </testcase>
        <testcase name="a::cannot_start" classname="store::it" time="0.0"><error type="execution failure"/></testcase>
    </testsuite>
</testsuites>"#;

    #[test]
    fn each_test_case_gets_its_outcome() {
        let results = parse(REPORT).unwrap().results;
        let outcomes: Vec<_> = results.iter().map(|result| (result.name.as_str(), result.outcome.clone())).collect();
        assert_eq!(
            outcomes,
            [
                ("a::passes", Outcome::Passed),
                ("a::skips", Outcome::Skipped("needs \"root\" && <nft>".to_owned())),
                ("a::skips_a_check", Outcome::Passed),
                ("a::times_out", Outcome::Failed),
                ("a::cannot_start", Outcome::Failed),
            ]
        );
        assert_eq!(results[0].binary, "store::it");
        assert_eq!(results[0].duration, Duration::from_millis(1500));
        assert_eq!(results[2].skipped_checks, ["no promtool"]);
        assert_eq!(results[3].output, "\nskipped: needs root\ntest timeout");
    }

    #[test]
    fn an_incomplete_test_case_is_an_error() {
        let error = parse(r#"<testcase name="a" classname="b"/>"#).err().unwrap();
        assert_eq!(error.to_string(), "a <testcase> has no time");
    }
}
