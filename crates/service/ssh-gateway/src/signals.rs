//! Delivers a client's signal to its program on the VM.
//!
//! SSH has a request for this, but the OpenSSH server of Debian 12 ignores it in sessions of root. The gateway
//! therefore runs `kill` in a second session on the same connection.

use crate::GuestConnection;
use russh::Sig;

const MAX_NAME_BYTES: usize = 8;

/// Signals the process group of the connection's other session, as the SSH server would. Ignores an invalid name.
pub(crate) async fn deliver(connection: &dyn GuestConnection, signal: &Sig) -> Result<(), russh::Error> {
    let Some(command) = kill_command(signal) else { return Ok(()) };
    let mut channel = connection.open_session().await?;
    channel.exec(false, command).await?;
    while channel.wait().await.is_some() {}
    Ok(())
}

/// The SSH server has one process for each connection, and each of its children leads a session's process group. In a
/// `stat` file, the parenthesized name is followed by the state, the parent and the process group.
fn kill_command(signal: &Sig) -> Option<String> {
    let name = match signal {
        Sig::Custom(name) => name.clone(),
        standard => format!("{standard:?}"),
    };
    let is_valid = name.len() <= MAX_NAME_BYTES
        && name.starts_with(|first: char| first.is_ascii_uppercase())
        && name.bytes().all(|byte| byte.is_ascii_uppercase() || byte.is_ascii_digit());
    is_valid.then(|| {
        format!(
            r#"exec sh -c 'set -f; for pid in $(ls /proc); do
                read -r stat < /proc/$pid/stat && set -- ${{stat##*") "}} || continue
                if test "$2" = $PPID && test "$3" = $pid && test $pid != $$; then kill -{name} -$pid; fi
            done 2> /dev/null'"#
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_plain_names_reach_the_shell() {
        assert!(kill_command(&Sig::INT).unwrap().contains("kill -INT "));
        assert!(kill_command(&Sig::Custom("USR2".into())).unwrap().contains("kill -USR2 "));
        for name in ["", "1", "INT -1", "A;B", "A'"] {
            assert_eq!(kill_command(&Sig::Custom(name.into())), None, "{name}");
        }
    }
}
