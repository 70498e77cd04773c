"""Runs commands in a Pod with the official Python client, and forwards a port."""

import sys

from kubernetes import client, config, stream

config.load_kube_config()
core = client.CoreV1Api()


def run(command, **named):
    return stream.stream(
        core.connect_get_namespaced_pod_exec, sys.argv[1], "default", command=command, stderr=True, stdout=True, **named
    )


assert run(["echo", "hello"]) == "hello\n"

shell = run(["sh"], stdin=True, _preload_content=False)
shell.write_stdin("echo to you; echo and you >&2; exit 7\n")
shell.run_forever(timeout=60)
assert (shell.read_stdout(), shell.read_stderr(), shell.returncode) == ("to you\n", "and you\n", 7)

forward = stream.portforward(core.connect_get_namespaced_pod_portforward, sys.argv[1], "default", ports="8080")
connection = forward.socket(8080)
connection.settimeout(60)
connection.sendall(b"GET /file HTTP/1.0\r\n\r\n")
assert connection.makefile("rb").read().endswith(b"\r\n\r\ncopied\n")

assert core.read_namespaced_pod_log(sys.argv[1], "default", tail_lines=1) == "open\n"
print("the shell answered")
