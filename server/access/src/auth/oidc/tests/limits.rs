//! Tests of ID token claims at and just above their limits.

use super::*;

#[test]
fn a_login_at_its_limits_is_accepted_and_one_above_is_rejected() {
    let fixture = fixture();
    let is_accepted = |claim: &str, value: Value| {
        fixture.identify(&claims(|claims| claims[claim] = value)).is_ok()
    };
    let accepts_name_len = |bytes: usize| is_accepted("sub", json!("a".repeat(bytes)));
    assert!(accepts_name_len(USER_NAME_LEN_MAX) && !accepts_name_len(USER_NAME_LEN_MAX + 1));
    let accepts_group_count = |count: usize| is_accepted("groups", json!(vec!["g"; count]));
    assert!(
        accepts_group_count(GROUPS_PER_USER_MAX) && !accepts_group_count(GROUPS_PER_USER_MAX + 1)
    );
    let accepts_login_age = |seconds: u64| is_accepted("iat", json!(NOW - seconds));
    let longest = (LOGIN_AGE_MAX + LEEWAY).as_secs();
    assert!(accepts_login_age(longest) && !accepts_login_age(longest + 1));
}
