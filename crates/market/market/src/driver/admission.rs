//! Decides whether the inbox accepts another message.
//!
//! Anyone can create accounts, and keep messages pending by making their records unreadable. Strangers therefore share
//! a fixed number of slots, and evict each other. The messages of trusted accounts need no slot.

use atproto::Did;
use jiff::Timestamp;
use std::collections::BTreeMap;

const MAX_MESSAGES_PER_AUTHOR: usize = 64;
pub(super) const MAX_STRANGER_MESSAGES: usize = 256;

/// How a pending message counts toward the limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Standing {
    /// Its author is a party to an existing bid or contract, or the bidder has vouched for it.
    Trusted,
    Stranger,
    /// It has been evicted, and its stored copy is being deleted.
    Evicted,
}

/// A message in the inbox.
pub(super) struct Pending {
    pub(super) author: Did,
    pub(super) received_at: Timestamp,
    pub(super) standing: Standing,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Admission<Name> {
    Accept,
    /// Accept the message in place of this one.
    Evict(Name),
    Refuse,
}

/// Decides on a message of `author`. A stranger's message evicts the oldest message of a stranger that has more of
/// them.
pub(super) fn decide<'a, Name>(
    inbox: impl Iterator<Item = (Name, &'a Pending)>,
    author: &Did,
    standing: Standing,
) -> Admission<Name> {
    let mut own_count = 0;
    let mut evicted_count = 0;
    let mut strangers = Vec::new();
    for (name, message) in inbox {
        own_count += usize::from(message.author == *author);
        match message.standing {
            Standing::Trusted => {}
            Standing::Stranger => strangers.push((name, message)),
            Standing::Evicted => evicted_count += 1,
        }
    }
    if own_count >= MAX_MESSAGES_PER_AUTHOR {
        return Admission::Refuse;
    }
    if standing == Standing::Trusted || strangers.len() < MAX_STRANGER_MESSAGES {
        return Admission::Accept;
    }
    let mut counts = BTreeMap::<&Did, usize>::new();
    for (_, message) in &strangers {
        *counts.entry(&message.author).or_default() += 1;
    }
    strangers.retain(|(_, message)| counts[&message.author] > own_count);
    let victim = strangers
        .into_iter()
        .max_by_key(|(_, message)| (counts[&message.author], std::cmp::Reverse(message.received_at)));
    match victim {
        Some((name, _)) if evicted_count < MAX_STRANGER_MESSAGES => Admission::Evict(name),
        _ => Admission::Refuse,
    }
}

#[cfg(test)]
mod tests {
    use super::Admission::{Accept, Evict, Refuse};
    use super::Standing::{Evicted, Stranger, Trusted};
    use super::*;

    fn did(number: usize) -> Did {
        format!("did:web:account{number}.test").parse().unwrap()
    }

    /// Each group is a number of authors, the messages of each, and their standing. Earlier messages are older.
    fn decide_with(groups: &[(usize, usize, Standing)], author: usize, standing: Standing) -> Admission<usize> {
        let authors = groups.iter().flat_map(|&(authors, each, standing)| vec![(each, standing); authors]);
        let mut inbox = Vec::new();
        for (number, (each, standing)) in authors.enumerate() {
            for _ in 0..each {
                let received_at = Timestamp::from_second(inbox.len() as i64).unwrap();
                inbox.push(Pending { author: did(number), received_at, standing });
            }
        }
        decide(inbox.iter().enumerate(), &did(author), standing)
    }

    #[test]
    fn strangers_evict_only_strangers_with_more_messages() {
        const NEW: usize = 1000;
        for (groups, author, standing, expected) in [
            (&[(3, 64, Stranger)][..], NEW, Stranger, Accept),
            (&[(1, 64, Stranger)], 0, Stranger, Refuse),
            (&[(1, 64, Trusted)], 0, Trusted, Refuse),
            (&[(4, 64, Stranger)], NEW, Trusted, Accept),
            (&[(4, 64, Trusted)], NEW, Stranger, Accept),
            (&[(4, 64, Stranger)], NEW, Stranger, Evict(0)),
            (&[(256, 1, Stranger)], NEW, Stranger, Evict(0)),
            (&[(1, 64, Trusted), (254, 1, Stranger), (1, 2, Stranger)], NEW, Stranger, Evict(64 + 254)),
            (&[(8, 32, Stranger)], 0, Stranger, Refuse),
            (&[(4, 64, Stranger), (4, 64, Evicted)], NEW, Stranger, Refuse),
        ] {
            assert_eq!(decide_with(groups, author, standing), expected, "{groups:?}, {author}, {standing:?}");
        }
    }
}
