//! Runs scripts in a container without a node.

use crate::container::files::{Entry, FileSystem};
use crate::container::{Container, Process, stdio};
use crate::machine::{Guest, Host};
use std::net::{Ipv4Addr, SocketAddrV4};
use std::sync::Arc;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

fn new_process() -> Process {
    let files = FileSystem::new([("/tmp".to_owned(), Entry::Directory)].into(), Vec::new());
    let container = Container::new(Guest::new(Host::new(None)), Arc::default(), Ipv4Addr::LOCALHOST, files);
    Process::new(container, [("NAME".to_owned(), "a b".to_owned())].into())
}

async fn run_script(process: &Process, script: &str) -> (i32, String) {
    let mut child = process.fork();
    let (writer, reader) = stdio::pipe();
    child.stdout = writer;
    let exit_code = child.spawn(["sh", "-c", script].map(String::from).into());
    let output = reader.read_to_end().await;
    (exit_code.await, String::from_utf8(output).unwrap())
}

#[tokio::test]
async fn scripts_behave_as_in_a_shell() {
    let cases = [
        ("echo \"$NAME\" '$NAME'; exit 3; echo late", 3, "a b $NAME\n"),
        ("echo one >/tmp/f; echo two >> /tmp/f && cat /tmp/f", 0, "one\ntwo\n"),
        ("cat /absent 2>/dev/null && echo yes || echo $?", 0, "1\n"),
        ("echo lost >/absent/f", 1, ""),
        ("# comment\nuntil [ -e /tmp/2 ]; do n=$((n + 1)); touch /tmp/$n; done; ls /tmp", 0, "1\n2\n"),
        ("sleep 1000 & kill $!; wait; echo err >&2; exec printf 'a\\nb'", 0, "a\nb"),
    ];
    for (script, exit_code, output) in cases {
        let process = new_process();
        assert_eq!(run_script(&process, script).await, (exit_code, output.to_owned()), "{script}");
        assert!(process.container.guest.host.unsupported.lock().is_empty(), "{script}");
    }
}

#[tokio::test]
async fn unknown_commands_options_and_syntax_are_reported() {
    for script in ["wget x", "cat -n /tmp/f", "echo a | cat", "echo $(true)", "ls /t*", "if true; then :; fi", "echo '"]
    {
        let process = new_process();
        assert_eq!(run_script(&process, script).await, (127, String::new()), "{script}");
        assert_eq!(process.container.guest.host.unsupported.lock().len(), 1, "{script}");
    }
}

#[tokio::test]
async fn a_trap_closes_the_port_and_lets_open_requests_finish() {
    let process = new_process();
    let script = "echo page >/tmp/index.html; trap 'kill $!' TERM; httpd -f -h /tmp & wait
                  while pidof httpd; do sleep 0.01; done; exit 5";
    let exit_code = process.clone().spawn(["sh", "-c", script].map(String::from).into());
    let connect = || process.container.network.connect(SocketAddrV4::new(Ipv4Addr::LOCALHOST, 80));
    let run_other_tasks = async || {
        for _ in 0..100 {
            tokio::task::yield_now().await;
        }
    };
    run_other_tasks().await;
    let mut connection = connect().unwrap();
    run_other_tasks().await;
    process.signals.terminate();
    run_other_tasks().await;
    assert_eq!(connect().unwrap_err().kind(), std::io::ErrorKind::ConnectionRefused);

    let mut response = String::new();
    connection.write_all(b"GET / HTTP/1.0\r\n\r\n").await.unwrap();
    connection.read_to_string(&mut response).await.unwrap();
    assert!(response.ends_with("\r\n\r\npage\n"), "{response}");
    assert_eq!(exit_code.await, 5);
}
