//! Tests of parsing and printing session files.

use super::{Entry, Session};

const SESSION_TEXT: &str = "\
# Two commands.

$ kubectl apply -f - <<END
> kind: ConfigMap
>
> END
configmap/x created

$ false
[exit 1]

# The end.

$ echo '# not a comment'
# not a comment
";

#[test]
fn a_session_round_trips() {
    let session = Session::parse(SESSION_TEXT);
    let steps: Vec<_> = session
        .entries
        .iter()
        .filter_map(|entry| match entry {
            Entry::Step(step) => Some((step.line_number, step.command.as_str(), step.expected.join("|"))),
            Entry::Comment(_) => None,
        })
        .collect();
    let apply = "kubectl apply -f - <<END\nkind: ConfigMap\n\nEND";
    assert_eq!(
        steps,
        [
            (3, apply, "configmap/x created".to_owned()),
            (9, "false", "[exit 1]".to_owned()),
            (14, "echo '# not a comment'", "# not a comment".to_owned())
        ]
    );
    assert_eq!(session.to_string(), SESSION_TEXT);
}
