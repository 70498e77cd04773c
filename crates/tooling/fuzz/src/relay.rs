//! Sends frames to a session of the ingress relay.

/// Sends each line of the input as one WebSocket message.
pub(crate) fn run(input: &[u8]) {
    let messages: Vec<_> = input.split(|byte| *byte == b'\n').collect();
    crate::paused_runtime().block_on(ingress_relay::fuzzing::receive(&messages));
}
