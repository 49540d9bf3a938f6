//! Reports the progress of a build in the words of Docker's classic builder, which clients parse.

use std::collections::{BTreeMap, BTreeSet};

use axum::response::Response;
use boss_client::build::BuildEvent;
use boss_proto::{
    builds::{self, StepPhase},
    image::Reference,
    v1,
};
use futures_util::{FutureExt, StreamExt, stream};
use serde_json::{Value, json};

use crate::{
    error::Error,
    ids,
    images::{error_message, names, store::BuildGuard},
    response,
};

#[derive(Default)]
struct Printer {
    tags: Vec<Reference>,
    is_quiet: bool,
    status: v1::BuildStatus,
    /// The steps whose headers were printed.
    announced: BTreeSet<usize>,
    /// The incomplete character at the end of each step's output.
    partial: BTreeMap<u32, Vec<u8>>,
}

pub(super) fn follow(build: BuildGuard, tags: Vec<Reference>, is_quiet: bool) -> Response {
    let printer = Printer { tags, is_quiet, ..Printer::default() };
    let batches = stream::unfold(Some((build, printer)), |state| async move {
        let (mut guard, mut printer) = state?;
        let event = guard.build.next().boxed().await;
        let last = match event {
            Ok(Some(event)) => return Some((printer.event(event), Some((guard, printer)))),
            Err(error) => vec![error_message(&Error::from(error).message)],
            Ok(None) => {
                guard.is_kept = true;
                match guard.finish(&printer.tags).boxed().await {
                    Ok((image, _)) => printer.success(&image.id),
                    Err(error) => vec![
                        printer.command_failure().unwrap_or_else(|| error_message(&error.message)),
                    ],
                }
            }
        };
        Some((last, None))
    });
    response::json_lines(batches.flat_map(stream::iter))
}

impl Printer {
    fn event(&mut self, event: BuildEvent) -> Vec<Value> {
        let texts = match event {
            BuildEvent::Status(status) => {
                self.status = status;
                self.headers(None)
            }
            BuildEvent::Output(output) => {
                let mut texts = self.headers(Some(output.step as usize));
                texts.push(self.decode(&output));
                texts
            }
        };
        if self.is_quiet { Vec::new() } else { texts.into_iter().map(line).collect() }
    }

    /// Announces the steps that have started, up to the one that has printed something. A status may
    /// precede the output of finished steps, so it announces nothing beyond the first of those.
    fn headers(&mut self, printing: Option<usize>) -> Vec<String> {
        let mut texts = Vec::new();
        let total = self.status.steps.len();
        for (index, step) in self.status.steps.iter().enumerate() {
            if step.phase != StepPhase::Pending.as_str() && self.announced.insert(index) {
                texts.push(format!("Step {}/{total} : {}\n", index + 1, step.text));
                if step.phase == StepPhase::Cached.as_str() && !step.text.starts_with("FROM ") {
                    texts.push(" ---> Using cache\n".to_owned());
                }
                if printing.is_none()
                    && !step.pod_uid.is_empty()
                    && self.status.completion_time.is_none()
                {
                    break;
                }
            }
            if printing == Some(index) {
                break;
            }
        }
        texts
    }

    fn decode(&mut self, output: &v1::BuildOutput) -> String {
        let pending = self.partial.entry(output.step).or_default();
        pending.extend_from_slice(&output.data);
        let incomplete = pending.utf8_chunks().last().map_or(0, |chunk| chunk.invalid().len());
        let rest = pending.split_off(pending.len() - incomplete);
        String::from_utf8_lossy(&std::mem::replace(pending, rest)).into_owned()
    }

    fn success(&self, id: &str) -> Vec<Value> {
        let mut messages = vec![json!({ "aux": { "ID": id } })];
        if self.is_quiet {
            messages.push(line(format!("{id}\n")));
            return messages;
        }
        messages.push(line(format!(
            "Successfully built {}\n",
            ids::short(id.trim_start_matches("sha256:"))
        )));
        messages.extend(
            self.tags
                .iter()
                .map(names::familiar)
                .map(|tag| line(format!("Successfully tagged {tag}\n"))),
        );
        messages
    }

    /// Describes a `RUN` that has exited with an error. The docker CLI exits with the same code.
    fn command_failure(&self) -> Option<Value> {
        let code = builds::exit_code(&self.status)?;
        let step =
            self.status.steps.iter().find(|step| step.phase == StepPhase::Failed.as_str())?;
        let command = step.text.strip_prefix("RUN ")?;
        let command = serde_json::from_str::<Vec<String>>(command)
            .map_or_else(|_| format!("/bin/sh -c {command}"), |words| words.join(" "));
        let mut message =
            error_message(&format!("The command '{command}' returned a non-zero code: {code}"));
        message["errorDetail"]["code"] = code.into();
        Some(message)
    }
}

fn line(text: String) -> Value {
    json!({ "stream": text })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn output_survives_being_split_within_characters(text in ".*", size in 1..5usize) {
            let mut printer = Printer::default();
            let decoded = text.as_bytes().chunks(size).map(|chunk| {
                printer.decode(&v1::BuildOutput { data: chunk.to_vec().into(), ..Default::default() })
            });
            prop_assert_eq!(&decoded.collect::<String>(), &text);
        }
    }
}
