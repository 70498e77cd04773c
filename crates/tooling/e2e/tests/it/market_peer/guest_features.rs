//! The peer's guests serve WebRTC tunnels, but neither a terminal nor a tunnel through an ingress relay.

use super::{ACCEPT, start};
use anyhow::{Result, ensure};
use serde_json::json;

mod long {
    use super::*;

    #[test]
    fn the_peer_wins_only_requests_whose_tunnels_it_can_serve() -> Result<()> {
        let (env, mut peer) = start()?;
        // No VM boots, so no client connects to this ingress relay.
        let tunnel = json!({"tag": "web", "port": 80, "server": "https://relay.test"});
        let requests = [json!({"name": "url", "tunnels": [tunnel]}), json!({"name": "terminal", "terminal": true})];
        for request in requests {
            env.call("requestVm", &json!({"request": request, "secrets": []}))?;
        }
        for (name, feature) in [("url", "a tunnel through an ingress relay"), ("terminal", "a terminal")] {
            let end = env.wait_for_phase(name, "Ended")?["end"].take();
            ensure!(end.to_string().contains(&format!("cannot serve {feature}")), "{end}");
        }
        ensure!(env.tenant.records(ACCEPT)?.is_empty());

        let request = json!({"name": "webrtc", "vmName": "webrtc", "webrtcTunnels": [{"tag": "ssh", "port": 22}]});
        env.call("requestVm", &json!({"request": request, "secrets": []}))?;
        env.wait_for_phase("webrtc", "Starting")?;
        env.release("webrtc")?;
        assert_eq!(peer.call("waitUntilTerminated", "webrtc")?, "deleted_on_request");
        peer.teardown()?;
        env.teardown()
    }
}
