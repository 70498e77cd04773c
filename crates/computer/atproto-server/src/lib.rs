//! An embedded AT Protocol network: PLC directory, PDS and relay.
