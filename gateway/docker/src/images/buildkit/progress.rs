//! Reports the steps of a build and their output as BuildKit's vertexes.

use std::collections::BTreeMap;

use boss_client::build::BuildEvent;
use boss_proto::{builds::StepPhase, lifetime, v1};
use pbjson_types::Timestamp;
use tokio::sync::mpsc;

use super::messages::{StatusResponse, Vertex, VertexLog};
use crate::{engine::Engine, ids};

const STDOUT: i64 = 1;

pub(super) struct Progress {
    engine: Engine,
    build_id: String,
    sender: mpsc::Sender<StatusResponse>,
    status: v1::BuildStatus,
    /// The steps that the client knows, by index.
    vertexes: BTreeMap<usize, Vertex>,
}

impl Progress {
    pub(super) fn new(engine: &Engine, id: &str, sender: mpsc::Sender<StatusResponse>) -> Self {
        Self {
            engine: engine.clone(),
            build_id: id.to_owned(),
            sender,
            status: v1::BuildStatus::default(),
            vertexes: BTreeMap::new(),
        }
    }

    pub(super) async fn report(&mut self, event: BuildEvent) {
        let now = Some(lifetime::timestamp(self.engine.clock.unix_millis()));
        let mut update = StatusResponse::default();
        match event {
            BuildEvent::Status(status) => {
                self.status = status;
                let steps = 0..self.status.steps.len();
                update.vertexes.extend(steps.filter_map(|index| self.advance(index, now)));
            }
            BuildEvent::Output(output) => update.logs.push(VertexLog {
                vertex: self.digest(output.step as usize),
                timestamp: now,
                stream: STDOUT,
                data: output.data,
            }),
        }
        // A build continues if its client stops reading the progress.
        let _ = self.sender.send(update).await;
    }

    /// Returns the vertex of a step that is running or has just finished.
    fn advance(&mut self, index: usize, now: Option<Timestamp>) -> Option<Vertex> {
        let digest = self.digest(index);
        let v1::BuildStatus { steps, message, completion_time, .. } = &self.status;
        let step = &steps[index];
        let phase =
            step.phase.parse::<StepPhase>().ok().filter(|phase| *phase != StepPhase::Pending)?;
        let vertex = self.vertexes.entry(index).or_insert_with(|| Vertex {
            digest,
            name: format!("[{} {}/{}] {}", step.stage, index + 1, steps.len(), step.text),
            started: now,
            ..Vertex::default()
        });
        if vertex.completed.is_some() {
            return None;
        }
        vertex.cached = phase == StepPhase::Cached;
        match phase {
            StepPhase::Cached | StepPhase::Succeeded => {}
            // Only the final status has the cause, and the servers may retry the step.
            StepPhase::Failed if completion_time.is_some() => vertex.error.clone_from(message),
            _ => return Some(vertex.clone()),
        }
        vertex.completed = now;
        Some(vertex.clone())
    }

    fn digest(&self, index: usize) -> String {
        format!("sha256:{}", ids::hash(&format!("{}/{index}", self.build_id)))
    }
}
