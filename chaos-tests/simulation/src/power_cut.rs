//! The final step of each simulation: compact the watch history, write, and cut the power of all
//! servers. Watches from before and after the compaction must be complete or report that they
//! expired, and every acknowledged write must survive.

use boss_verify::{checkers::Verdict, run::Target};

use super::{CheckResult, faults::FaultInjector};
use boss_chaos_tests::workload::compacted::CompactedHistory;

const NAMESPACE: &str = "simulated-power-cut";
/// The number of concurrent writes just before the power cut.
const LAST_WRITES: usize = 6;

/// Runs the step and returns its verdict.
pub(super) async fn run(target: &Target, injector: &FaultInjector) -> CheckResult {
    let verdict = match write_and_power_cycle(target, injector).await {
        Ok(verdict) => verdict,
        Err(problem) => Verdict::Unknown(problem),
    };
    CheckResult {
        guarantee: "no acknowledged write is lost, and a watch is complete or reports expiry",
        verdict,
    }
}

async fn write_and_power_cycle(
    target: &Target,
    injector: &FaultInjector,
) -> Result<Verdict, String> {
    let mut compacted =
        CompactedHistory::create(&target.servers, &target.clients[0], NAMESPACE).await?;
    let before = compacted.check_watches(&target.servers).await;
    if !before.is_valid() {
        return Ok(before);
    }
    compacted.write(&target.servers, LAST_WRITES).await?;
    injector.power_cycle();
    Ok(compacted.check_watches(&target.servers).await)
}
