//! Decides which port of a service gets a URL. In Compose, `ports` often serves only the developer's own tools.

use super::model::{self, Port};
use super::{Findings, is_listed};
use deploy::project::{Service, is_database_port};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

const HTTP_PORTS: [u16; 19] =
    [80, 1337, 2368, 3000, 3001, 3333, 4000, 4173, 4200, 4321, 4567, 5000, 5173, 7860, 8000, 8001, 8080, 8081, 8501];
/// The ports of Delve, JDWP, debugpy, Xdebug, Node.js and LiveReload, which are open only during development.
const DEBUG_PORTS: [u16; 7] = [2345, 5005, 5678, 9003, 9229, 9230, 35729];
/// Words in the names of data stores, and of tools that expose them or often have no authentication.
const PRIVATE_WORDS: &str = "activemq adminer akhq alertmanager arangodb cadvisor cassandra chroma chromadb \
    clickhouse cloudbeaver cockroach cockroachdb consul couchdb database db dbgate dgraph dozzle dynamodb elasticsearch \
    etcd exporter flink flower influxdb jaeger kafdrop kafka keydb kibana localstack logstash loki mailcatcher maildev \
    mailhog mailpit mariadb meilisearch memcached milvus minio mongo mongodb mosquitto mssql mysql nats neo4j ollama \
    opensearch pgadmin pgadmin4 pghero pgweb phpmyadmin phpredisadmin postgis postgres postgresql prometheus pulsar \
    qdrant rabbitmq redis redisinsight redpanda redpandadata registry rethinkdb smtp4dev solr spark surrealdb temporal \
    temporalio traefik trino typesense valkey weaviate zipkin zookeeper";

/// Sets `has_url` and `port`.
pub(super) fn translate(source: &model::Service, service: &mut Service, findings: &mut Findings) {
    let url_port = match source.extension.url.as_deref() {
        None => infer_url_port(source, service, findings),
        Some("false") => None,
        Some(text) => {
            let port = text.parse::<u16>().ok().filter(|port| *port > 0);
            if port.is_none() {
                findings.refuse("x-socialweb.url must be the container's HTTP port, or false");
            }
            port
        }
    };
    service.has_url = url_port.is_some();
    if !service.runs_once {
        service.port = url_port.or_else(|| private_port(source));
    } else if service.has_url {
        findings.refuse("a one-time service cannot have a URL; remove x-socialweb.url");
    }
    if !service.has_url && (!service.domains.is_empty() || service.short_name.is_some()) {
        findings.refuse("a domain or a short name needs a URL; set x-socialweb.url to the container's HTTP port");
    }
}

fn infer_url_port(source: &model::Service, service: &Service, findings: &mut Findings) -> Option<u16> {
    let image = oci::Reference::parse(&service.image.name, oci::DEFAULT_REGISTRY);
    let names = format!("{} {}", service.name, image.map(|image| image.repository).unwrap_or_default());
    let has_private_name = names.split(|c: char| !c.is_alphanumeric()).any(|word| is_listed(PRIVATE_WORDS, word));
    let is_private = has_private_name || source.ports.iter().any(|port| is_database_port(port.target));
    let mut url_port = None;
    let mut unpublished: BTreeMap<&str, BTreeSet<u16>> = BTreeMap::new();
    for port in &source.ports {
        let reason = if !is_tcp(port) {
            "only TCP can be published"
        } else if url_port == Some(port.target) {
            continue;
        } else if service.runs_once {
            "the service runs once"
        } else if is_private {
            "the service looks like a data store or an internal tool"
        } else if port.host_ip.parse::<IpAddr>().is_ok_and(|address| address.to_canonical().is_loopback()) {
            "it is bound to loopback"
        } else if !HTTP_PORTS.contains(&port.target) && port.app_protocol != "http" {
            "it is not a usual HTTP port"
        } else if url_port.is_some() {
            "a service has one URL"
        } else {
            url_port = Some(port.target);
            continue;
        };
        unpublished.entry(reason).or_default().insert(port.target);
    }
    for (reason, ports) in unpublished {
        let ports: Vec<String> = ports.iter().map(u16::to_string).collect();
        findings.warn(format!(
            "only other services can reach port {}, because {reason}; set x-socialweb.url to the HTTP port to publish, \
             or to false",
            ports.join(", ")
        ));
    }
    url_port
}

/// Returns the port that shows the readiness of a service without a URL, if it is unambiguous.
fn private_port(source: &model::Service) -> Option<u16> {
    let published = source.ports.iter().filter(|port| is_tcp(port)).map(|port| port.target);
    let exposed = source.expose.iter().filter_map(|port| port.trim_end_matches("/tcp").parse().ok());
    let mut ports: BTreeSet<u16> = published.chain(exposed).collect();
    ports.retain(|port| *port > 0 && !DEBUG_PORTS.contains(port));
    if ports.iter().copied().any(is_database_port) {
        ports.retain(|port| is_database_port(*port));
    }
    if ports.len() == 1 { ports.pop_first() } else { None }
}

fn is_tcp(port: &Port) -> bool {
    matches!(port.protocol.as_str(), "" | "tcp")
}
