//! Counts requests by method and status code, with metric handles that are looked up only once.

use std::{
    collections::HashMap,
    sync::{Arc, OnceLock},
    time::Duration,
};

use boss_base::metric_definitions::server as metric;
use metrics::{Counter, Histogram};
use tonic::Code;

use crate::permissions;

/// gRPC's codes are 0 to 16.
const CODES: usize = 17;

type MethodMetrics = [OnceLock<CodeMetrics>; CODES];

struct CodeMetrics {
    calls: Counter,
    seconds: Histogram,
}

/// The metrics of all methods. Clones share them.
#[derive(Clone)]
pub(super) struct CallMetrics(Arc<HashMap<&'static str, MethodMetrics>>);

impl CallMetrics {
    pub(super) fn new() -> Self {
        Self(Arc::new(
            permissions::methods().map(|method| (method, MethodMetrics::default())).collect(),
        ))
    }

    /// Records one request.
    pub(super) fn count(&self, method: &'static str, code: Code, duration: Duration) {
        let Some(code_metrics) = self.0.get(method).and_then(|codes| codes.get(code as usize))
        else {
            return;
        };
        let code_metrics = code_metrics.get_or_init(|| CodeMetrics::new(method, code));
        code_metrics.calls.increment(1);
        code_metrics.seconds.record(duration.as_secs_f64());
    }
}

impl CodeMetrics {
    fn new(method: &'static str, code: Code) -> Self {
        let code = format!("{code:?}");
        Self {
            calls: metrics::counter!(metric::CALLS, "method" => method, "code" => code.clone()),
            seconds: metrics::histogram!(metric::CALL_SECONDS, "method" => method, "code" => code),
        }
    }
}
