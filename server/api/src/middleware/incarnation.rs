//! Reports the cluster incarnation to callers, and rejects those who have seen a newer one. Servers
//! from before a restore may still be running, and writes sent to them would be lost.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use arc_swap::ArcSwapOption;
use boss_base::{cached, metric_definitions::server as metric};
use boss_proto::{
    ids::{ClusterId, Incarnation, Revision},
    life::{LIFE_HEADER, Life},
};
use boss_server_access::error::Error;
use http::{HeaderMap, HeaderName, HeaderValue, Response};

static HEADER: HeaderName = HeaderName::from_static(LIFE_HEADER);

/// Returns this server's incarnation and revision; `None` before it has any state.
pub type CurrentIncarnation = Arc<dyn Fn() -> Option<(Incarnation, Revision)> + Send + Sync>;

/// Compares this server's incarnation with those that callers have seen. Clones share their state.
#[derive(Clone, Default)]
pub(super) struct IncarnationCheck {
    own: Option<(ClusterId, CurrentIncarnation)>,
    cached: Arc<ArcSwapOption<CachedHeader>>,
    /// Whether a newer incarnation has already been logged.
    is_logged: Arc<AtomicBool>,
}

/// An incarnation and its cached response header. The header may carry any revision of the
/// incarnation, so it is built only once.
struct CachedHeader {
    life: Life,
    header: HeaderValue,
}

impl IncarnationCheck {
    pub(super) fn new(cluster_id: ClusterId, current: CurrentIncarnation) -> Self {
        Self { own: Some((cluster_id, current)), ..Self::default() }
    }

    /// Returns the header value for responses.
    pub(super) fn header(&self) -> Option<HeaderValue> {
        self.cached().map(|cached| cached.header.clone())
    }

    /// Rejects a request whose caller has seen an incarnation that replaces this one.
    pub(super) fn check(&self, headers: &HeaderMap) -> Result<(), Error> {
        let Some(value) = headers.get(&HEADER) else { return Ok(()) };
        let newest: Option<Life> = value.to_str().ok().and_then(|text| text.parse().ok());
        let newest = newest
            .ok_or_else(|| Error::invalid(LIFE_HEADER, "is not a valid cluster incarnation", ""))?;
        let Some(cached) =
            self.cached().filter(|cached_header| cached_header.life.is_replaced_by(&newest))
        else {
            return Ok(());
        };
        let own = cached.life.incarnation;
        let newest = newest.incarnation;
        cached!(counter metric::CALLS_OF_NEWER_INCARNATION).increment(1);
        if !self.is_logged.swap(true, Ordering::Relaxed) {
            tracing::warn!(%own, %newest, "a caller has seen a newer incarnation of this cluster: if it was restored from a snapshot, stop this server permanently");
        }
        Err(Error::Replaced { own, newest })
    }

    fn cached(&self) -> Option<Arc<CachedHeader>> {
        let (cluster_id, current) = self.own.as_ref()?;
        let (incarnation, revision) = current()?;
        let cached = self.cached.load_full();
        if let Some(cached) =
            cached.filter(|cached_header| cached_header.life.incarnation == incarnation)
        {
            return Some(cached);
        }
        let life = Life { cluster_id: cluster_id.clone(), incarnation, revision };
        // If the cluster id has characters that are invalid in a header, responses omit the
        // incarnation header.
        let header = life.to_string().parse().ok()?;
        let cached = Arc::new(CachedHeader { life, header });
        self.cached.store(Some(cached.clone()));
        Some(cached)
    }
}

/// Adds the incarnation header to a response.
pub(super) fn add_header<B>(header: Option<HeaderValue>, response: &mut Response<B>) {
    if let Some(header) = header {
        response.headers_mut().insert(&HEADER, header);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check_at(incarnation: u64, revision: u64) -> IncarnationCheck {
        let now = (Incarnation(incarnation), Revision(revision));
        IncarnationCheck::new(ClusterId::from("c"), Arc::new(move || Some(now)))
    }

    #[test]
    fn only_a_caller_who_has_seen_a_newer_incarnation_is_rejected() {
        let check = |value: &'static str| {
            check_at(5, 900)
                .check(&HeaderMap::from_iter([(HEADER.clone(), value.parse().unwrap())]))
        };
        for accepted in ["5 1 c", "5 9999 c", "7 899 c", "7 901 other"] {
            assert_eq!(check(accepted), Ok(()), "{accepted}");
        }
        let replaced = Error::Replaced { own: Incarnation(5), newest: Incarnation(7) };
        assert_eq!(check("7 901 c"), Err(replaced));
        assert!(matches!(check("junk"), Err(Error::Invalid { .. })));
        assert_eq!(check_at(5, 900).check(&HeaderMap::new()), Ok(()));
    }

    #[test]
    fn responses_report_the_incarnation_once_there_is_a_state() {
        assert_eq!(check_at(5, 900).header().unwrap(), "0000000000000005 900 c");
        assert_eq!(IncarnationCheck::new(ClusterId::from("c"), Arc::new(|| None)).header(), None);
        assert_eq!(IncarnationCheck::default().header(), None);
    }
}
