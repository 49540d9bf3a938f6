//! Tests of the limits on requested token lifetimes.

use super::*;

#[test]
fn a_token_lifetime_is_accepted_up_to_the_limit() {
    for longest in [TOKEN_LIFETIME_MAX, POD_TOKEN_LIFETIME_MAX] {
        let max = u32::try_from(longest.as_secs()).unwrap();
        assert_eq!(lifetime(0, longest), Ok(TOKEN_LIFETIME_DEFAULT));
        assert_eq!(lifetime(max, longest), Ok(longest));
        let refused = lifetime(max + 1, longest).unwrap_err().to_string();
        assert!(
            refused.starts_with("lifetimeSeconds") && refused.contains(&max.to_string()),
            "{refused}"
        );
    }
}
