//! The cases that grow an input of a route of the gateway, or of a node service.

use super::documents::{Shape, TEXTS, VALUES};
use super::meter::Meter;
use super::scene::{APP, Account, CLUSTER, Scene};
use super::{large_requests, visitors};
use anyhow::{Context, Result, bail, ensure};
use atproto::http::{Request, origin};
use e2e::IMAGE;
use gateway::{ROUTES, Route};
use http::{Method, header};
use serde_json::{Map, Value, json};
use std::time::{Duration, Instant};

/// The sizes that are tried for an input, largest first: just below each limit of the gateway and the node services.
const SIZES: [usize; 8] = [3_000_000, 1_000_000, 250_000, 120_000, 60_000, 30_000, 15_000, 7_000];
const MAX_URL_BYTES: usize = 60_000;
/// More calls than an account may have in progress at the gateway.
const CONCURRENT_CALLS: usize = 40;
/// The name of nothing that exists, so that a procedure deletes nothing.
const ABSENT: &str = "absent";
const NODE_ROUTER: &str = include_str!("../../../../../../computer/server/src/node_services.rs");
/// The most services that a project may have.
const PROJECT_SERVICES: usize = 32;
/// The most variables, and the most files, that a service may have.
const SERVICE_ENTRIES: usize = 256;

/// The services of valid projects. The gateway refuses the generic shapes before it builds any object.
const PROJECTS: &[Shape] = &[
    ("variables", |bytes| project_services("variables", service_entries(bytes, |text| json!(text)))),
    ("files", |bytes| {
        let files = service_entries(bytes, |text| json!({"content": text}));
        project_services("mounts", json!({"/etc/app": {"directory": files}}))
    }),
    ("arguments", |bytes| project_services("arguments", json!(vec!["a"; bytes / PROJECT_SERVICES / 4]))),
];

/// A request of the heavy account, of its node or of a visitor.
#[derive(Clone, Debug)]
pub(super) enum Call {
    Gateway { method: Method, target: String, header: String, body: String },
    Node { service: &'static str, body: String },
    Visit,
    VisitWhileOthersWait,
}

impl Call {
    pub(super) fn query(nsid: &str, query: &str) -> Self {
        Self::gateway(Method::GET, format!("/xrpc/{nsid}?{query}"), String::new())
    }

    fn gateway(method: Method, target: String, body: String) -> Self {
        Self::Gateway { method, target, header: String::new(), body }
    }

    pub(super) fn name(&self) -> String {
        match self {
            Self::Gateway { target, .. } => format!("{:.60}", target.rsplit('.').next().unwrap_or_default()),
            Self::Node { service, body } => format!("{service} {body:.12}"),
            Self::Visit => "visit".to_owned(),
            Self::VisitWhileOthersWait => "waiting visits".to_owned(),
        }
    }

    /// Returns the status. Every refusal of its size counts as 413, also a closed connection.
    pub(super) fn send(&self, account: &Account) -> Result<u16> {
        match self {
            Self::Gateway { method, target, header, body } => {
                let url = account.gateway_url.join(target)?;
                let request = match *method {
                    Method::GET => Request::get(url),
                    _ => Request::post(url, "application/json", body.clone()),
                };
                let request = request
                    .header(header::COOKIE, &account.session_cookie)
                    .header(header::ORIGIN, origin(&account.gateway_url))
                    .header(header::ACCEPT_LANGUAGE, header);
                let started = Instant::now();
                match e2e::gateway::send(request) {
                    Ok(response) if String::from_utf8_lossy(&response.body).contains("or larger than") => Ok(413),
                    Ok(response) if matches!(response.status.as_u16(), 414 | 431) => Ok(413),
                    Ok(response) => Ok(response.status.as_u16()),
                    Err(error) if started.elapsed() >= e2e::WAIT_TIMEOUT => Err(error),
                    Err(_) => Ok(413),
                }
            }
            Self::Node { service, body } => {
                let path = format!("/nodes/{}/{service}", account.node_name);
                Ok(account.node.send("POST", &path, "application/json", body.clone())?.status)
            }
            Self::Visit => visitors::visit(&account.site),
            Self::VisitWhileOthersWait => visitors::visit_while_others_wait(&account.site),
        }
    }

    /// Sends the request up to `attempts` times, until it takes less than `enough`. Returns the shortest duration.
    pub(super) fn fastest_of(&self, attempts: usize, enough: Duration, account: &Account) -> Result<Duration> {
        let mut fastest = Duration::MAX;
        for _ in 0..attempts {
            let started = Instant::now();
            self.send(account)?;
            fastest = fastest.min(started.elapsed());
            // A delay of this length is not noise.
            if fastest < enough || fastest > Duration::from_secs(2) {
                break;
            }
        }
        Ok(fastest)
    }

    /// Sends the request at more than the permitted concurrency.
    pub(super) fn crowd(&self, account: &Account) -> Result<()> {
        match self {
            Self::Visit => large_requests::crowd(&account.site),
            // Its many requests also reveal a delay that is too short to show in one visit.
            Self::VisitWhileOthersWait => {
                visitors::waiting_crowd(&account.site)?;
                large_requests::crowd(&account.site)
            }
            Self::Gateway { .. } | Self::Node { .. } => concurrently(CONCURRENT_CALLS, || self.send(account)),
        }
    }
}

pub(super) fn concurrently<T>(count: usize, request: impl Fn() -> Result<T> + Sync) -> Result<()> {
    std::thread::scope(|threads| {
        let requests: Vec<_> = (0..count).map(|_| threads.spawn(|| request().map(drop))).collect();
        requests.into_iter().try_for_each(|request| request.join().expect("the request does not panic"))
    })
}

type Builder = Box<dyn Fn(Value) -> Call>;

/// One input of a route or a node service.
pub(super) struct GrownCall {
    pub(super) name: String,
    shapes: &'static [Shape],
    max_bytes: usize,
    /// Puts a value into the request.
    build: Builder,
}

impl GrownCall {
    fn new(name: String, shapes: &'static [Shape], build: impl Fn(Value) -> Call + 'static) -> Self {
        Self { name, shapes, max_bytes: usize::MAX, build: Box::new(build) }
    }

    fn in_head(name: String, build: impl Fn(&str) -> Call + 'static) -> Self {
        let build = move |value: Value| build(value.as_str().unwrap_or_default());
        Self { max_bytes: MAX_URL_BYTES, ..Self::new(name, &TEXTS[..1], build) }
    }

    /// Sends each shape at the largest size that the server reads. If that is costly, sends it concurrently.
    pub(super) fn run(&self, scene: &Scene, meter: &Meter) -> Result<String> {
        let mut sizes = SIZES.to_vec();
        sizes.retain(|bytes| *bytes <= self.max_bytes);
        // Plain text finds the limit sooner than the shapes, which are slow to create.
        while sizes.len() > 1 && (self.build)(json!("a".repeat(sizes[0]))).send(&scene.heavy)? == 413 {
            sizes.remove(0);
        }
        let mut outcomes = Vec::new();
        for (shape, create) in self.shapes {
            for &bytes in &sizes {
                let call = (self.build)(create(bytes));
                let started = Instant::now();
                let (status, is_uncharged) = meter.exceeds_charge(|| call.send(&scene.heavy))?;
                let is_costly = is_uncharged || started.elapsed() > Duration::from_secs(1);
                if is_costly {
                    call.crowd(&scene.heavy)?;
                }
                if status != 413 || is_costly {
                    let concurrency = if is_costly { ", concurrently" } else { "" };
                    outcomes.push(format!("{status} for {} kB of {shape}{concurrency}", bytes / 1000));
                }
                if status != 413 {
                    break;
                }
            }
        }
        meter.check_retained()?;
        Ok(outcomes.join(", "))
    }
}

/// Returns a case for each input of each route and node service.
pub(super) fn generate() -> Result<Vec<GrownCall>> {
    let mut cases = Vec::new();
    for route in ROUTES {
        add_route(route, &mut cases).with_context(|| route.path)?;
    }
    cases.push(largest_project());
    for (service, request) in node_requests()? {
        let mut pointers = Vec::new();
        list_pointers(&request, String::new(), &mut pointers);
        for (pointer, shapes) in pointers {
            let name = format!("node {service} {request:.14}{pointer}", request = request.to_string());
            let request = request.clone();
            let build = move |value| Call::Node { service, body: replace(&request, &pointer, value) };
            cases.push(GrownCall::new(name, shapes, build));
        }
    }
    Ok(cases)
}

/// A dry run builds and returns every object, and leaves the scene as it is.
fn largest_project() -> GrownCall {
    let path = "/xrpc/computer.socialweb.gateway.deployProject";
    let build = move |services: Value| {
        let input = json!({"cluster": CLUSTER, "name": "grown", "services": services, "dryRun": true});
        Call::gateway(Method::POST, path.to_owned(), input.to_string())
    };
    GrownCall::new(format!("route {path} largest project"), PROJECTS, build)
}

/// Each service has `value` in `field`, and depends on all earlier ones.
fn project_services(field: &str, value: Value) -> Value {
    let names: Vec<String> = (0..PROJECT_SERVICES).map(|index| format!("service-{index}")).collect();
    let mut service = json!({"image": {"name": IMAGE}, "hasUrl": true, "port": 80});
    service[field] = value;
    let mut services = Vec::new();
    for (index, name) in names.iter().enumerate() {
        service["name"] = json!(name);
        service["dependsOn"] = json!(names[..index]);
        services.push(service.clone());
    }
    Value::Array(services)
}

/// Returns one service's share of `bytes`, as entries that `create` makes from valid base64.
fn service_entries(bytes: usize, create: fn(&str) -> Value) -> Value {
    let text = "AAAA".repeat(bytes / PROJECT_SERVICES / SERVICE_ENTRIES / 4);
    (0..SERVICE_ENTRIES).map(|index| (format!("n{index}"), create(&text))).collect()
}

fn add_route(route: &'static Route, cases: &mut Vec<GrownCall>) -> Result<()> {
    let path = route.path;
    let lexicon = match route.nsid() {
        Some(nsid) => read_lexicon(nsid)?["defs"]["main"].take(),
        None => Value::Null,
    };
    let with_header = move |text: &str| Call::Gateway {
        method: route.method.clone(),
        target: path.to_owned(),
        header: text.to_owned(),
        body: "{}".to_owned(),
    };
    cases.push(GrownCall::in_head(format!("route {path} header"), with_header));
    if path.ends_with('/') {
        let build = move |text: &str| Call::gateway(Method::GET, format!("{path}{text}"), String::new());
        cases.push(GrownCall::in_head(format!("route {path} path"), build));
    }

    let parameters = &lexicon["parameters"];
    for name in properties(parameters).map(|(name, _)| name.clone()).chain(["undeclared".to_owned()]) {
        let mut others = required_values(parameters, ABSENT);
        others.remove(&name);
        let target = format!("{path}?{}&{name}=", query(&others));
        let build = move |text: &str| Call::gateway(route.method.clone(), format!("{target}{text}"), "{}".to_owned());
        cases.push(GrownCall::in_head(format!("route {path} parameter {name}"), build));
    }

    if route.method == Method::POST {
        let mut fields = vec![("/undeclared".to_owned(), VALUES, json!({"undeclared": null}))];
        list_input_fields(&lexicon["input"]["schema"], route.nsid().unwrap_or_default(), &mut fields)?;
        for (pointer, shapes, input) in fields {
            let name = format!("route {path} field {pointer}");
            let build = move |value| Call::gateway(Method::POST, path.to_owned(), replace(&input, &pointer, value));
            cases.push(GrownCall::new(name, shapes, build));
        }
    }
    Ok(())
}

/// Adds the pointer of each field that can grow, its shapes, and an input that has the field.
fn list_input_fields(schema: &Value, nsid: &str, fields: &mut Vec<(String, &'static [Shape], Value)>) -> Result<()> {
    for (name, property) in properties(schema) {
        let mut nested = Vec::new();
        match property["type"].as_str().unwrap_or_default() {
            "boolean" | "integer" => {}
            "string" => nested.push((String::new(), TEXTS, Value::Null)),
            "array" | "unknown" | "union" => nested.push((String::new(), VALUES, Value::Null)),
            "object" => list_input_fields(property, nsid, &mut nested)?,
            "ref" => {
                let reference = property["ref"].as_str().context("a reference has no target")?;
                let (document, definition) = reference.split_once('#').unwrap_or((reference, "main"));
                let document = if document.is_empty() { nsid } else { document };
                nested.push((String::new(), VALUES, Value::Null));
                list_input_fields(&read_lexicon(document)?["defs"][definition], document, &mut nested)?;
            }
            other => bail!("the search cannot grow the field {name} of the type {other:?}; add shapes for that type"),
        }
        for (pointer, shapes, value) in nested {
            let mut input = required_values(schema, ABSENT);
            // The image is optional only for an existing app.
            if nsid.ends_with(".deployImage") && schema["properties"]["image"].is_object() {
                input.insert("image".to_owned(), json!(ABSENT));
            }
            input.insert(name.clone(), value);
            fields.push((format!("/{name}{pointer}"), shapes, Value::Object(input)));
        }
    }
    Ok(())
}

/// Returns the requests that succeed in a new scene and change nothing.
pub(super) fn readers(account: &Account) -> Result<Vec<Call>> {
    let mut readers = vec![Call::Visit, Call::VisitWhileOthersWait];
    for (service, request) in node_requests()? {
        readers.push(Call::Node { service, body: request.to_string() });
    }
    for nsid in ROUTES.iter().filter_map(Route::nsid) {
        let lexicon = read_lexicon(nsid)?["defs"]["main"].take();
        if lexicon["type"] != "query" || lexicon["output"]["encoding"] != "application/json" {
            continue;
        }
        for name in [APP, CLUSTER] {
            let call = Call::query(nsid, &query(&required_values(&lexicon["parameters"], name)));
            if call.send(account)? == 200 {
                readers.push(call);
                break;
            }
        }
    }
    Ok(readers)
}

/// One request of each variant of each node service.
fn node_requests() -> Result<Vec<(&'static str, Value)>> {
    use node_api::volume::Request as Volume;
    use oci::protocol::{Pull, Request as Image};
    let pull = || Pull { reference: IMAGE.to_owned(), credentials: Vec::new(), in_cluster: true };
    let handle = || ABSENT.to_owned();
    // Each arm names the next variant, so that a new variant does not compile without a request.
    let images = std::iter::successors(Some(Image::Attach(IMAGE.to_owned())), |request| match request {
        Image::Attach(_) => Some(Image::Pull(pull())),
        Image::Pull(_) => Some(Image::Poll(pull())),
        Image::Poll(_) => Some(Image::Detach(oci::Digest::of(b""))),
        Image::Detach(_) => None,
    });
    let volumes = std::iter::successors(Some(Volume::Attach { handle: handle() }), |request| match request {
        Volume::Attach { .. } => Some(Volume::Detach { handle: handle() }),
        Volume::Detach { .. } => {
            let usage = Some(node_api::volume::Usage { used_bytes: 1, percent: 100 });
            Some(Volume::ReportSize { handle: handle(), bytes: 1, usage })
        }
        Volume::ReportSize { .. } => None,
    });
    let mut requests = vec![(node_api::mesh::SERVICE, json!({}))];
    requests.push((node_api::outbound::SERVICE, json!(node_api::outbound::Request::default())));
    requests.extend(images.map(|request| (oci::protocol::SERVICE, json!(request))));
    requests.extend(volumes.map(|request| (node_api::volume::SERVICE, json!(request))));
    let mut services: Vec<_> = requests.iter().map(|(service, _)| service).collect();
    services.dedup();
    let routed = NODE_ROUTER.matches("::SERVICE =>").count();
    ensure!(services.len() == routed, "the server routes {routed} node services; add the new one to `node_requests`");
    Ok(requests)
}

/// Adds the pointer and the shapes of each string, array and object in `value`.
fn list_pointers(value: &Value, pointer: String, pointers: &mut Vec<(String, &'static [Shape])>) {
    for (name, field) in value.as_object().into_iter().flatten() {
        list_pointers(field, format!("{pointer}/{name}"), pointers);
    }
    match value {
        Value::String(_) => pointers.push((pointer, &TEXTS[..1])),
        Value::Array(_) | Value::Object(_) => pointers.push((pointer, VALUES)),
        _ => {}
    }
}

fn replace(input: &Value, pointer: &str, value: Value) -> String {
    let mut input = input.clone();
    *input.pointer_mut(pointer).expect("the input has the field") = value;
    input.to_string()
}

fn read_lexicon(nsid: &str) -> Result<Value> {
    let file = format!("{}/../../../lexicons/{}.json", env!("CARGO_MANIFEST_DIR"), nsid.replace('.', "/"));
    Ok(serde_json::from_slice(&std::fs::read(&file).with_context(|| format!("cannot read {file}"))?)?)
}

fn properties(schema: &Value) -> impl Iterator<Item = (&String, &Value)> {
    schema["properties"].as_object().into_iter().flatten()
}

/// Returns a value for each required field. `name` is that of the object which the call addresses.
fn required_values(schema: &Value, name: &str) -> Map<String, Value> {
    let required = schema["required"].as_array().into_iter().flatten().filter_map(Value::as_str);
    let value = |field: &str| {
        let property = &schema["properties"][field];
        match (field, property["type"].as_str()) {
            ("cluster", _) => json!(CLUSTER),
            ("namespace", _) => json!("default"),
            ("apiVersion", _) => json!("v1"),
            ("kind", _) => json!("ConfigMap"),
            (_, Some("string")) => {
                property["enum"].get(0).or(property["knownValues"].get(0)).cloned().unwrap_or(json!(name))
            }
            (_, Some("integer")) => json!(1),
            (_, Some("boolean")) => json!(false),
            (_, Some("array")) => json!([]),
            _ => json!({}),
        }
    };
    required.map(|field| (field.to_owned(), value(field))).collect()
}

fn query(values: &Map<String, Value>) -> String {
    let pair = |(name, value): (&String, &Value)| format!("{name}={}", value.to_string().trim_matches('"'));
    values.iter().map(pair).collect::<Vec<_>>().join("&")
}
