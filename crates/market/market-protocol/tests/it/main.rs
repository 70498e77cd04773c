//! Tests of the market protocol through its public API.
#![cfg(test)]

mod contracts;
mod lexicons;
mod oracle;
mod policies;
mod records;
mod sealing;
mod simulation;
mod support;
mod webrtc;
