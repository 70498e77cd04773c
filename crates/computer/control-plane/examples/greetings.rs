//! Serves the kind Greeting and reconciles it. Stores its objects and a kubeconfig in the given directory.

use control_plane::{Action, BoxError, Client, ControlPlane, Controller, Namespaced, Object, Spec};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

#[derive(Clone, Serialize, Deserialize, JsonSchema)]
struct Greeting {
    /// The name to greet.
    name: String,
}

#[derive(Clone, Serialize, Deserialize, JsonSchema)]
struct GreetingStatus {
    message: String,
}

impl Spec for Greeting {
    const API_VERSION: &str = "example.com/v1";
    const KIND: &str = "Greeting";
    const PLURAL: &str = "greetings";
    const COLUMNS: &[(&str, &str)] = &[("Message", ".status.message")];
    type Scope = Namespaced;
    type Status = GreetingStatus;
}

async fn reconcile(mut greeting: Object<Greeting>, client: Client) -> Result<Action, BoxError> {
    greeting.status = Some(GreetingStatus { message: format!("Hello, {}!", greeting.spec.name) });
    client.update_status(&greeting).await?;
    Ok(Action::Done)
}

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let directory = std::env::args().nth(1).ok_or("usage: greetings DIRECTORY")?;
    let plane = ControlPlane::builder()
        .directory(&directory)
        .listen(([127, 0, 0, 1], 0))
        .kind::<Greeting>()
        .controller(Controller::new(reconcile))
        .start()
        .await?;
    plane.write_kubeconfig(format!("{directory}/kubeconfig")).await?;
    println!("export KUBECONFIG={directory}/kubeconfig");
    Ok(plane.run().await?)
}
