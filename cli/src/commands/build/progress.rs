//! Shows the steps of a build on standard error: live on a terminal, and as plain lines otherwise.

use std::{collections::VecDeque, time::Duration};

use boss_client::build::BuildEvent;
use boss_proto::{builds::StepPhase, v1};
use bossctl_args as args;
use bossctl_runtime::{output::clean, terminal};
use indicatif::{MultiProgress, ProgressBar, ProgressStyle};

/// How many lines of a failed step are shown, if its output was not printed.
const TAIL_LINES: usize = 40;
/// Longer lines of output are split.
const LINE_BYTES_MAX: usize = 4096;
const TICK: Duration = Duration::from_millis(100);

enum Format {
    Quiet,
    Plain,
    Terminal(MultiProgress),
}

pub(super) struct Progress {
    format: Format,
    steps: Vec<StepProgress>,
}

#[derive(Default)]
struct StepProgress {
    number: usize,
    status: v1::BuildStepStatus,
    is_announced: bool,
    partial_line: Vec<u8>,
    tail: VecDeque<String>,
    spinner: Option<ProgressBar>,
}

impl Progress {
    pub(super) fn new(args: &args::Build) -> Self {
        let bars = MultiProgress::new();
        let format = if args.quiet {
            Format::Quiet
        } else if args.progress == "plain" || bars.is_hidden() {
            Format::Plain
        } else {
            Format::Terminal(bars)
        };
        Self { format, steps: Vec::new() }
    }

    pub(super) fn show(&mut self, event: BuildEvent) {
        match event {
            BuildEvent::Status(status) => {
                self.steps.resize_with(status.steps.len(), StepProgress::default);
                for ((step, status), number) in self.steps.iter_mut().zip(status.steps).zip(1..) {
                    step.number = number;
                    step.update(status, &self.format);
                }
            }
            BuildEvent::Output(output) => {
                if let Some(step) = self.steps.get_mut(output.step as usize) {
                    step.append(&output.data, &self.format);
                }
            }
        }
    }

    /// Prints unterminated lines, and the end of the output of failed steps.
    pub(super) fn finish(mut self) {
        for step in &mut self.steps {
            step.spinner = None;
            step.end_line(&self.format);
        }
        for step in self.steps.iter().filter(|step| step.status.phase == StepPhase::Failed.as_str())
        {
            step.tail.iter().for_each(|line| terminal::note(&format!("#{} {line}", step.number)));
        }
    }
}

impl StepProgress {
    fn title(&self) -> String {
        let v1::BuildStepStatus { stage, line, text, .. } = &self.status;
        clean(&format!("#{} [{stage}, line {line}] {text}", self.number))
    }

    fn update(&mut self, status: v1::BuildStepStatus, format: &Format) {
        let is_unchanged =
            status.phase == self.status.phase && status.message == self.status.message;
        self.status = status;
        let result = match self.status.phase.parse() {
            _ if is_unchanged => return,
            Ok(StepPhase::Running) => None,
            Ok(StepPhase::Cached) => Some("CACHED".to_owned()),
            Ok(StepPhase::Succeeded) => {
                Some(format!("DONE {:.1}s", f64::from(self.status.duration_ms) / 1e3))
            }
            Ok(StepPhase::Failed) => Some("FAILED".to_owned()),
            Ok(StepPhase::Canceled) if self.is_announced => Some("CANCELED".to_owned()),
            _ => return,
        };
        let title = self.title();
        let message = clean(&self.status.message);
        match (format, result) {
            (Format::Quiet, _) => {}
            (Format::Plain, result) => {
                if !self.is_announced {
                    terminal::note(&title);
                }
                let text = result.unwrap_or(message);
                if !text.is_empty() {
                    terminal::note(&format!("#{} {text}", self.number));
                }
            }
            (Format::Terminal(bars), None) => {
                self.spinner.get_or_insert_with(|| spinner(bars, title)).set_message(message);
            }
            (Format::Terminal(bars), Some(result)) => {
                self.spinner = None;
                bars.suspend(|| terminal::note(&format!("{result:<11} {title}")));
            }
        }
        self.is_announced = true;
    }

    fn append(&mut self, data: &[u8], format: &Format) {
        for byte in data {
            let is_break = matches!(byte, b'\n' | b'\r');
            if !is_break {
                self.partial_line.push(*byte);
            }
            if is_break || self.partial_line.len() == LINE_BYTES_MAX {
                self.end_line(format);
            }
        }
    }

    fn end_line(&mut self, format: &Format) {
        if self.partial_line.is_empty() {
            return;
        }
        let line = printable(&std::mem::take(&mut self.partial_line));
        if matches!(format, Format::Plain) {
            return terminal::note(&format!("#{} {line}", self.number));
        }
        if let Some(spinner) = &self.spinner {
            spinner.set_message(line.clone());
        }
        if self.tail.len() == TAIL_LINES {
            self.tail.pop_front();
        }
        self.tail.push_back(line);
    }
}

/// Adds two lines for a running step, which disappear when the result is dropped.
fn spinner(bars: &MultiProgress, title: String) -> ProgressBar {
    let style =
        ProgressStyle::with_template("{spinner} {elapsed:9} {prefix}\n            {wide_msg:.dim}");
    let spinner = bars.add(
        ProgressBar::new_spinner()
            .with_style(style.expect("the template is valid"))
            .with_prefix(title),
    );
    spinner.enable_steady_tick(TICK);
    spinner
}

/// Removes colors and cursor movements, and escapes other control characters.
fn printable(line: &[u8]) -> String {
    let text = String::from_utf8_lossy(line).replace('\t', "    ");
    let mut parts = text.split("\x1b[");
    let mut plain = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        plain += part.split_once(|last| ('@'..='~').contains(&last)).map_or(part, |(_, rest)| rest);
    }
    clean(&plain)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_output_of_a_step_cannot_control_the_terminal() {
        assert_eq!(printable(b"\x1b[1;31mred\x1b[0m \x1b]0;title\x07"), r"red \u{1b}]0;title\u{7}");
    }
}
