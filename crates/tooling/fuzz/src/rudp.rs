//! Sends datagrams to the sessions of a CultMesh server.

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    cultmesh::fuzzing::seeds().iter().map(|datagrams| datagrams.join(crate::SEPARATOR)).collect()
}

pub(crate) fn run(input: &[u8]) {
    cultmesh::fuzzing::receive(&crate::split(input));
}
