//! Tests of which members count as caught up.

use super::*;

fn health(id: u64, last_log_index: Result<u64, String>) -> Health {
    let member = Member {
        id: ServerId(id),
        name: format!("server-{id}"),
        peer: String::new(),
        api: String::new(),
    };
    Health { member, voter: true, last_log_index, storage_id_known: true }
}

#[test]
fn a_member_is_caught_up_until_it_lags_by_more_than_the_limit() {
    let last = CATCH_UP_ENTRIES_MAX + 7;
    let members = [
        health(1, Ok(last)),
        health(2, Ok(7)),
        health(3, Ok(6)),
        health(4, Err("away".to_owned())),
    ];
    assert_eq!(caught_up(&members, last), BTreeSet::from([ServerId(1), ServerId(2)]));
}
