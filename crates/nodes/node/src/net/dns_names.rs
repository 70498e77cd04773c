//! Remembers the names that the upstream resolvers have resolved, so that a report can name an outside address.

use hickory_proto::op::Message;
use hickory_proto::rr::RData;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::net::Ipv4Addr;
use std::sync::Arc;

const MAX_ADDRESSES: usize = 256;

/// The most recent addresses, newest first, each with the name of its query. Clones share them.
#[derive(Clone, Debug, Default)]
pub(crate) struct RecentNames(Arc<Mutex<VecDeque<(Ipv4Addr, String)>>>);

impl RecentNames {
    /// Records the addresses in an encoded response.
    pub(super) fn record(&self, response: &[u8]) {
        let Ok(response) = Message::from_vec(response) else { return };
        let Some(question) = response.queries.first() else { return };
        let name = question.name().to_ascii();
        let mut names = self.0.lock();
        for answer in &response.answers {
            if let RData::A(address) = &answer.data {
                names.push_front((address.0, name.trim_end_matches('.').to_owned()));
            }
        }
        names.truncate(MAX_ADDRESSES);
    }

    /// Returns the last name that has resolved to an address, or else the address.
    pub(super) fn host(&self, address: Ipv4Addr) -> String {
        let names = self.0.lock();
        let found = names.iter().find(|(known, _)| *known == address);
        found.map_or_else(|| address.to_string(), |(_, name)| name.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use hickory_proto::op::{OpCode, Query};
    use hickory_proto::rr::{Name, Record, RecordType};

    #[test]
    fn an_address_has_the_name_of_its_question() {
        let address = Ipv4Addr::new(192, 0, 2, 1);
        let mut response = Message::response(1, OpCode::Query);
        response.add_query(Query::query(Name::from_ascii("db.example.test.").unwrap(), RecordType::A));
        let target = Name::from_ascii("host-7.provider.test.").unwrap();
        response.add_answer(Record::from_rdata(target, 5, RData::A(address.into())));
        let names = RecentNames::default();
        names.record(b"damaged");
        assert_eq!(names.host(address), "192.0.2.1");
        names.record(&response.to_vec().unwrap());
        assert_eq!(names.host(address), "db.example.test");
    }
}
