//! Node ports, host ports, session affinity, DNS and NetworkPolicies, on two real nodes that the checks share.

use crate::test_env;
use anyhow::{Context, Result, ensure};
use e2e::{IMAGE, Kubectl, WAIT_TIMEOUT, until};
use serde_json::{Value, json};

const SERVICES: &str = "
apiVersion: v1
kind: Service
metadata: {name: backends}
spec:
  type: NodePort
  clusterIP: 10.96.0.77
  selector: {role: backend}
  sessionAffinity: ClientIP
  ports: [{name: http, port: 80, targetPort: 8080, nodePort: 30080}, {name: udp, port: 80, protocol: UDP}]
---
apiVersion: v1
kind: Service
metadata: {name: alias}
spec: {type: ExternalName, externalName: backends.default.svc.cluster.local}
";

/// The Pods `web` and `near` share a node. `far` and `foreign` are on the other, and `foreign` is in `kube-public`.
struct Scenario {
    kubectl: Kubectl,
    web: Value,
    far: Value,
}

fn namespace_of(pod_name: &str) -> &'static str {
    if pod_name == "foreign" { "kube-public" } else { "default" }
}

/// A Pod that serves its own name on ports 8080 and 9090.
fn pod(name: &str, node_name: &Value) -> Value {
    let script = format!("echo {name} > /tmp/index.html; httpd -p 9090 -h /tmp; exec httpd -f -p 8080 -h /tmp");
    json!({
        "apiVersion": "v1", "kind": "Pod",
        "metadata": {"name": name, "namespace": namespace_of(name), "labels": {"app": name}},
        "spec": {"nodeName": node_name, "containers": [{"name": "main", "image": IMAGE, "command": ["sh", "-c", script]}]},
    })
}

fn address(pod: &Value, status_field: &str, port: u16) -> String {
    format!("{}:{port}", pod["status"][status_field].as_str().unwrap_or_default())
}

/// A shell command that prints the page at `target`, or `blocked`.
fn fetch(target: &str) -> String {
    format!("{{ timeout 2 wget -q -O - http://{target}/ || echo blocked; }} 2>/dev/null")
}

fn app(name: &str) -> Value {
    json!({"matchLabels": {"app": name}})
}

fn namespace(name: &str) -> Value {
    json!({"matchLabels": {"kubernetes.io/metadata.name": name}})
}

/// The test's only NetworkPolicy.
fn policy(pod_name: &str, direction: &str, rules: Value) -> String {
    let spec = json!({"podSelector": app(pod_name), "policyTypes": [direction], direction.to_lowercase(): rules});
    json!({"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": {"name": "test"}, "spec": spec})
        .to_string()
}

impl Scenario {
    fn start(kubectl: Kubectl) -> Result<Self> {
        kubectl.apply(SERVICES)?;
        // The common host port puts these Pods on different nodes.
        for name in ["web", "far"] {
            let mut backend = pod(name, &Value::Null);
            backend["metadata"]["labels"]["role"] = "backend".into();
            backend["spec"]["containers"][0]["ports"] =
                json!([{"name": "admin", "containerPort": 9090, "hostPort": 90}]);
            kubectl.apply(&backend.to_string())?;
        }
        kubectl.wait(&["pod", "--all"], "--for=condition=Ready")?;
        let (web, far) = (kubectl.get("pod/web")?, kubectl.get("pod/far")?);
        kubectl.apply(&pod("near", &web["spec"]["nodeName"]).to_string())?;
        kubectl.apply(&pod("foreign", &far["spec"]["nodeName"]).to_string())?;
        kubectl.wait(&["pod", "--all", "--all-namespaces"], "--for=condition=Ready")?;
        Ok(Self { kubectl, web, far })
    }

    /// Runs each script in its Pod, concurrently, until their combined output has exactly the expected words.
    fn expect(&self, scripts: &[(&str, &str)], expected: &str) -> Result<()> {
        let run = |pod, script| self.kubectl.output(&["exec", "-n", namespace_of(pod), pod, "--", "sh", "-c", script]);
        let mut output = String::new();
        until(&format!("the output {expected:?}"), WAIT_TIMEOUT, || {
            output = std::thread::scope(|scope| {
                let threads: Vec<_> = scripts.iter().map(|(pod, script)| scope.spawn(|| run(pod, script))).collect();
                threads.into_iter().map(|thread| thread.join().expect("kubectl does not panic")).collect::<Result<_>>()
            })?;
            Ok(output.split_whitespace().eq(expected.split_whitespace()))
        })
        .with_context(|| format!("{scripts:?} printed {output:?}"))
    }

    fn check_services(&self) -> Result<()> {
        let on_both_nodes = |port| [&self.web, &self.far].map(|pod| fetch(&address(pod, "hostIP", port)));
        self.expect(&[("near", &on_both_nodes(90).join(";"))], "web far")?;

        // Prints the number of backends that answer, once for each node's node port.
        let count_backends = [&self.web, &self.far].map(|pod| {
            let urls = format!("http://{}/ ", address(pod, "hostIP", 30080)).repeat(20);
            format!("wget -q -O - {urls} | sort -u | wc -l")
        });
        for (affinity, expected) in [("None", "2 2"), ("ClientIP", "1 1"), ("None", "2 2")] {
            let patch = json!({"spec": {"sessionAffinity": affinity}}).to_string();
            self.kubectl.run_ok(&["patch", "service/backends", "-p", &patch])?;
            self.expect(&[("near", &count_backends.join(";"))], expected)?;
        }

        let reverse_lookup = "nslookup 10.96.0.77 | sed -n 's/.*name = //p'";
        let through_alias = format!("{} | sed s/far/web/", fetch("alias"));
        self.expect(&[("near", reverse_lookup), ("near", &through_alias)], "backends.default.svc.cluster.local web")
    }

    fn check_ingress_policies(&self) -> Result<()> {
        let [http, admin] = [8080, 9090].map(|port| fetch(&address(&self.web, "podIP", port)));
        let clients = [("near", &*http), ("far", &http), ("far", &admin), ("foreign", &http)];
        let far_cidr = format!("{}/32", self.far["status"]["podIP"].as_str().unwrap_or_default());
        for (rules, expected) in [
            (json!([]), "blocked blocked blocked blocked"),
            (json!([{"from": [{"namespaceSelector": namespace("kube-public")}]}]), "blocked blocked blocked web"),
            (json!([{"from": [{"ipBlock": {"cidr": "10.0.0.0/8", "except": [far_cidr]}}]}]), "web blocked blocked web"),
            (json!([{"ports": [{"port": "admin"}]}]), "blocked blocked web blocked"),
            (json!([{"from": [{"podSelector": app("near")}]}]), "web blocked blocked blocked"),
        ] {
            self.kubectl.apply(&policy("web", "Ingress", rules))?;
            self.expect(&clients, expected)?;
        }
        // Label changes take effect for local and remote Pods.
        self.kubectl.run_ok(&["label", "--overwrite", "pod/near", "app=other"])?;
        self.kubectl.run_ok(&["label", "--overwrite", "pod/far", "app=near"])?;
        self.expect(&clients, "blocked web web blocked")?;

        let page = self.kubectl.output(&["get", "--raw", "/api/v1/namespaces/default/pods/web:8080/proxy/"])?;
        ensure!(page == "web\n", "the Pod's own node cannot reach it: {page}");
        Ok(())
    }

    fn check_egress_policies(&self) -> Result<()> {
        // This Pod connects as its first action, and is created together with its policy.
        let fetch_far = fetch(&address(&self.far, "podIP", 8080));
        let mut client = pod("client", &self.web["spec"]["nodeName"]);
        client["spec"]["containers"][0]["command"][2] = format!("{fetch_far} > /tmp/first; sleep 1000").into();
        self.kubectl.apply(&format!("{}\n{client}", policy("client", "Egress", json!([]))))?;
        self.kubectl.wait(&["pod/client"], "--for=condition=Ready")?;
        let lookup = "timeout 2 nslookup 10.96.0.77 >/dev/null && echo resolved || echo blocked";
        self.expect(&[("client", lookup), ("client", "cat /tmp/first; true")], "blocked blocked")?;

        let rules = json!([
            {"to": [{"namespaceSelector": namespace("kube-system")}], "ports": [{"protocol": "UDP", "port": 53}]},
            {"to": [{"podSelector": {}}], "ports": [{"port": 8000, "endPort": 9000}]},
        ]);
        self.kubectl.apply(&policy("client", "Egress", rules))?;
        let fetch_admin = fetch(&address(&self.far, "podIP", 9090));
        self.expect(&[("client", lookup), ("client", &fetch_far), ("client", &fetch_admin)], "resolved far blocked")?;
        self.kubectl.run_ok(&["delete", "networkpolicy/test"])?;
        self.expect(&[("client", &fetch_admin)], "far")
    }
}

mod long {
    use super::*;

    #[test]
    fn services_and_network_policies_work_across_nodes() -> Result<()> {
        let env = test_env()?;
        let scenario = Scenario::start(env.cluster("rules", &[])?)?;
        scenario.check_services()?;
        scenario.check_ingress_policies()?;
        scenario.check_egress_policies()?;
        env.run(&["cluster", "delete", "rules"])?;
        env.teardown()
    }
}
