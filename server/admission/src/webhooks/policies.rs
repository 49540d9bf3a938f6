//! Submits a request to its ValidatingAdmissionPolicies, and takes the actions of their bindings.
//! The messages are those of kube-apiserver.

use std::collections::{BTreeMap, btree_map::Entry};

use boss_kubernetes::Form;
use boss_policy::Outcome;
use boss_proto::{
    key::Key,
    kind::Kind,
    limits::{POLICY_MESSAGE_BYTES_MAX, POLICY_WARNINGS_MAX},
    raft::v1::PolicyResult,
};
use boss_server_access::{audit::truncate, error::Refusal};
use prost::Message;
use serde_json::Value;

use super::{
    Calls,
    bindings::{self, Binding},
    program::{Finding, Program},
    review::Review,
    versions::Version,
};
use crate::custom::run_step;

/// The prefix of a policy's name among the policy results of a write.
pub(super) const SOURCE_PREFIX: &str = "validatingadmissionpolicy:";

impl Review<'_> {
    /// Fails with the first denial, in the order of the bindings' names.
    pub(super) fn check_policies(&mut self) -> Result<(), Refusal> {
        // Without responses, only a conversion webhook makes the request wait.
        let no_responses = Calls::default();
        let calls = self.calls.unwrap_or(&no_responses);
        let mut inputs = BTreeMap::new();
        for binding in std::mem::take(&mut self.bindings) {
            let Some(version) = self.version_for_binding(binding) else { continue };
            let program = match Program::of(binding.policy) {
                Ok(program) => program,
                Err((field, error)) => {
                    self.misconfigured(binding, &format!("{field}: {error}"))?;
                    continue;
                }
            };
            let [object, old, request, namespace] = &*match inputs.entry(version.names().join("/"))
            {
                Entry::Occupied(entry) => entry.into_mut(),
                Entry::Vacant(entry) => entry.insert(self.inputs(calls, &version)?),
            };
            let bytes = self.object.iter().chain(self.old).map(Message::encoded_len).sum();
            for params in self.params(calls, binding)? {
                for finding in
                    run_step(bytes, || program.evaluate([&params, object, old, request, namespace]))
                {
                    self.enforce(binding, finding)?;
                }
            }
        }
        Ok(())
    }

    /// Returns the values of `object`, `oldObject`, `request` and `namespaceObject`.
    fn inputs(&self, calls: &Calls, version: &Version) -> Result<[Value; 4], Refusal> {
        let mut request = self.request(calls, version)?;
        let namespace = self.view.get(&Key::cluster(Kind::Namespace, &*self.key.namespace));
        let namespace = namespace.map(|record| {
            boss_kubernetes::export(&record.object, Form::preferred(Kind::Namespace))
        });
        Ok([request["object"].take(), request["oldObject"].take(), request, namespace.into()])
    }

    /// Returns the value of `params` for each evaluation.
    fn params(&mut self, calls: &Calls, binding: Binding<'_>) -> Result<Vec<Value>, Refusal> {
        let Some(kind) = &binding.policy.param_kind else { return Ok(vec![Value::Null]) };
        let Some(version) = Version::find(self.view, &kind.api_version, &kind.kind) else {
            let problem = format!(
                "failed to configure policy: failed to find resource referenced by paramKind: '{}, Kind={}'",
                kind.api_version, kind.kind
            );
            return self.misconfigured(binding, &problem).map(|()| Vec::new());
        };
        let Some(reference) = &binding.spec.param_ref else { return Ok(vec![Value::Null]) };
        match bindings::params(self.view, version.kind(), reference, &self.key.namespace) {
            Ok(objects) => objects
                .into_iter()
                .map(|object| {
                    version.convert(calls, object).map(|object| version.export(&object, ""))
                })
                .collect(),
            Err(problem) => self
                .misconfigured(binding, &format!("failed to configure binding: {problem}"))
                .map(|()| Vec::new()),
        }
    }

    /// As in Kubernetes, only the failure policy decides here, and not the binding's actions.
    fn misconfigured(&mut self, binding: Binding<'_>, problem: &str) -> Result<(), Refusal> {
        if binding.policy.failure_policy != "Ignore" {
            return Err(denial(binding, problem, ""));
        }
        self.record_result(binding, Outcome::Ignored, problem);
        Ok(())
    }

    fn enforce(&mut self, binding: Binding<'_>, finding: Finding<'_>) -> Result<(), Refusal> {
        let (message, reason) = match finding {
            Finding::Violation { message, reason } => (message, reason),
            Finding::Annotation { key, value } => {
                self.record_result(binding, Outcome::Audited, &format!("{key}: {value}"));
                return Ok(());
            }
            Finding::Error { source, error } => {
                // The error can quote a value.
                let cause = if self.key.kind == Kind::Secret {
                    String::new()
                } else {
                    format!(": {error}")
                };
                let message = format!("expression '{source}' resulted in error{cause}");
                if binding.policy.failure_policy == "Ignore" {
                    self.record_result(binding, Outcome::Ignored, &message);
                    return Ok(());
                }
                (message, "")
            }
        };
        for action in &binding.spec.validation_actions {
            let outcome = match action.as_str() {
                "Audit" => Outcome::Audited,
                "Warn" => Outcome::Warned,
                _ => return Err(denial(binding, &message, reason)),
            };
            self.record_result(
                binding,
                outcome,
                &format!("Validation failed for {}: {message}", describe(binding)),
            );
        }
        Ok(())
    }

    /// The results are part of the write's log entry, so their number and size are limited.
    fn record_result(&mut self, binding: Binding<'_>, outcome: Outcome, message: &str) {
        let result = outcome.as_str();
        if self.findings.iter().filter(|finding| finding.result == result).count()
            < POLICY_WARNINGS_MAX
        {
            self.findings.push(PolicyResult {
                policy: format!("{SOURCE_PREFIX}{}", binding.spec.policy_name),
                result: result.to_owned(),
                message: truncate(message.replace(char::is_control, " "), POLICY_MESSAGE_BYTES_MAX),
            });
        }
    }
}

fn describe(binding: Binding<'_>) -> String {
    format!(
        "ValidatingAdmissionPolicy '{}' with binding '{}'",
        binding.spec.policy_name, binding.name
    )
}

fn denial(binding: Binding<'_>, message: &str, reason: &str) -> Refusal {
    Refusal::PolicyDenied {
        message: format!("{} denied request: {message}", describe(binding)),
        reason: if reason.is_empty() { "Invalid" } else { reason }.to_owned(),
    }
}
