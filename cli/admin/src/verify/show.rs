//! Formats a verification report as text or JSON. Pure.

use std::fmt::Write;

use boss_verify::{
    checkers::{Verdict, guarantees::CheckResult},
    run::{Latencies, Plan, Report},
};
use bossctl_args::ReportFormat;
use serde_json::{Value, json};

/// Formats the whole report of a run.
pub(super) fn report(report: &Report, plan: &Plan, format: ReportFormat) -> String {
    match format {
        ReportFormat::Table => format_text(report, plan),
        ReportFormat::Json => format!("{:#}\n", to_json(report, plan)),
    }
}

/// Returns the verdict's name.
pub(super) fn verdict_name(verdict: &Verdict) -> &'static str {
    match verdict {
        Verdict::Valid => "valid",
        Verdict::Invalid(_) => "invalid",
        Verdict::Unknown(_) => "unknown",
    }
}

fn format_text(report: &Report, plan: &Plan) -> String {
    let mut text = String::new();
    let mut line = |content: String| writeln!(text, "{content}").unwrap_or_default();
    for CheckResult { guarantee, verdict } in &report.results {
        line(format!("{:<8} {guarantee}", verdict_name(verdict)));
        for detail in explanation(verdict).lines() {
            line(format!("         {detail}"));
        }
    }
    let coverage = &report.coverage;
    line(format!(
        "{} operations completed: {} before, {} during, {} between and {} after {} faults; {} failed, \
        {} have an unknown outcome",
        coverage.total_responses(),
        coverage.before,
        coverage.during,
        coverage.between,
        coverage.after,
        coverage.faults,
        coverage.failed,
        coverage.unknown
    ));
    for (name, [median, p99]) in report.latencies().percentiles() {
        line(format!("{name} latency: p50 {median:.1} ms, p99 {p99:.1} ms"));
    }
    line(format!(
        "verdict: {} (to repeat this run: --seed {})",
        verdict_name(&report.verdict()),
        plan.seed
    ));
    text
}

fn explanation(verdict: &Verdict) -> String {
    match verdict {
        Verdict::Valid => String::new(),
        Verdict::Invalid(violation) => violation.to_string(),
        Verdict::Unknown(reason) => reason.clone(),
    }
}

/// Builds the JSON report. Its keys are a released format, so some differ from the Rust names.
fn to_json(report: &Report, plan: &Plan) -> Value {
    let results: Vec<Value> = report
        .results
        .iter()
        .map(|CheckResult { guarantee, verdict }| json!({ "promise": guarantee, "verdict": verdict_name(verdict), "why": explanation(verdict) }))
        .collect();
    let coverage = &report.coverage;
    let latencies: Latencies = report.latencies();
    let percentiles: serde_json::Map<String, Value> = latencies
        .percentiles()
        .map(|(name, [median, p99])| (name.to_owned(), json!({ "p50Ms": median, "p99Ms": p99 })))
        .collect();
    json!({
        "verdict": verdict_name(&report.verdict()),
        "seed": plan.seed,
        "promises": results,
        "coverage": {
            "answered": coverage.total_responses(), "before": coverage.before, "during": coverage.during, "between": coverage.between,
            "after": coverage.after,
            "failed": coverage.failed, "unknown": coverage.unknown, "faults": coverage.faults, "doubtfulFaults": coverage.unconfirmed_faults,
        },
        "latencies": percentiles,
    })
}
