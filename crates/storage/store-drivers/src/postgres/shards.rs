//! Computes [`store::shards::of_key`] in SQL. The tables store no shard, so the rows of every release can be filtered.
//!
//! PostgreSQL 15 has no CRC-32. However, each bit of a CRC is the parity of a fixed subset of the input's bits, counted
//! from its end, XOR that bit of the CRC of as many zero bytes.

use data_encoding::HEXLOWER;
use store::shards::{MAX_CLUSTER_BYTES, PREFIX, of_tenant};

const SHARD_BITS: u8 = 6;

/// Selects whether the server can evaluate [`expression`]. PostgreSQL 14 has added the function.
pub(super) const IS_SUPPORTED: &str = "SELECT EXISTS (SELECT FROM pg_catalog.pg_proc WHERE proname = 'bit_count')";

/// Returns an expression for the shard of the column `key`. It is null for a shared key.
pub(super) fn expression() -> String {
    let zeros = [0; MAX_CLUSTER_BYTES];
    let shards_of_zeros: Vec<u8> = (0..=MAX_CLUSTER_BYTES).map(|length| of_tenant(&zeros[..length])).collect();
    let shards_of_zeros = HEXLOWER.encode(&shards_of_zeros);
    let parity = |bit| format!("((bit_count(bits & X'{}')::int & 1) << {bit})", HEXLOWER.encode(&input_mask(bit)));
    let parities = (0..SHARD_BITS).map(parity).collect::<Vec<_>>().join(" # ");
    let digits = 2 * MAX_CLUSTER_BYTES;
    // `OFFSET 0` keeps the planner from copying a subquery's expression to each of its uses.
    format!(
        "(SELECT get_byte(decode('{shards_of_zeros}', 'hex'), length(tenant)) # {parities} FROM (
            SELECT tenant, ('x' || lpad(encode(tenant, 'hex'), {digits}, '0'))::varbit AS bits FROM (
                SELECT decode(CASE
                    WHEN substr(name, length(name) - 16, 1) = '-' AND rtrim(right(name, 16), '0123456789abcdefABCDEF') = ''
                    THEN right(name, 16) ELSE name END, 'escape') AS tenant
                FROM (SELECT split_part(encode(key, 'escape'), '/', 4) AS name
                    WHERE position('{PREFIX}'::bytea IN key) = 1 OFFSET 0) names
                WHERE octet_length(name) BETWEEN 1 AND {MAX_CLUSTER_BYTES} AND name <> 'root' AND strpos(name, chr(92)) = 0
            OFFSET 0) tenants
        OFFSET 0) padded)"
    )
}

/// Returns the bits of a right-aligned tenant that flip `shard_bit`.
fn input_mask(shard_bit: u8) -> [u8; MAX_CLUSTER_BYTES] {
    let zeros = [0; MAX_CLUSTER_BYTES];
    let shard_of_zeros = of_tenant(&zeros);
    let mut mask = zeros;
    for (index, mask_byte) in mask.iter_mut().enumerate() {
        for bit in 0..u8::BITS {
            let mut input = zeros;
            input[index] = 1 << bit;
            let flipped = of_tenant(&input) ^ shard_of_zeros;
            if flipped & (1 << shard_bit) != 0 {
                *mask_byte |= 1 << bit;
            }
        }
    }
    mask
}
