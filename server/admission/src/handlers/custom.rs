//! The handler of custom objects and of their definitions.

use boss_kubernetes::custom::{CustomForm, definition};
use boss_proto::{
    custom::Definition,
    kind::Kind,
    kubernetes::Field,
    v1::{CustomObject, Object, WebhookEndpoint},
};
use boss_server_access::error::Refusal;
use prost::Message;

use super::{Handler, Request};
use crate::{
    Report,
    custom::{WARNING_SOURCE, run_step},
    validate::webhook::check_endpoint,
    webhooks,
};

/// The maximum number of definitions in a cluster. Discovery lists all of them.
const DEFINITIONS_MAX: usize = 2_000;
/// The maximum number of warnings about unknown fields.
const WARNINGS_MAX: usize = 8;

impl Handler for CustomObject {
    fn mutate(&mut self, request: &Request<'_>, _report: &mut Report) {
        // Webhooks and policies see the defaults. `prepare` sets them too, and reports any error.
        let view = request.context.view;
        let is_observed = webhooks::has_reviewers(view)
            || view.list(Kind::AdmissionPolicy, None).next().is_some();
        if is_observed && let Ok(form) = form_of(self, request) {
            let unknown = run_step(self.encoded_len(), || form.normalize(self));
            warn_about_unknown(&unknown.unwrap_or_default(), request);
        }
    }

    fn prepare(&mut self, request: &Request<'_>, report: &mut Report) -> Result<(), Refusal> {
        run_step(self.encoded_len(), || {
            validate(self, request, "", report)?;
            if request.key.kind == Kind::CRD && report.is_empty() {
                definition::complete(self, request.context.now().seconds);
                check_definition(self, request, report)?;
            }
            Ok(())
        })
    }

    fn admit_status(&mut self, request: &Request<'_>, report: &mut Report) -> Result<(), Refusal> {
        if request.stored.is_none() {
            return Err(Refusal::NotFound { key: request.key.clone() });
        }
        run_step(self.encoded_len(), || validate(self, request, "status", report))?;
        if request.key.kind == Kind::CRD {
            add_all(definition::check_stored_versions(self, &parse(self)?), report);
        }
        Ok(())
    }
}

fn warn_about_unknown(paths: &[String], request: &Request<'_>) {
    for path in paths.iter().take(WARNINGS_MAX) {
        request.context.warn(WARNING_SOURCE, format!("unknown field {:?}", format!("{path:.256}")));
    }
}

fn form_of(object: &CustomObject, request: &Request<'_>) -> Result<CustomForm, Refusal> {
    let form = request.context.custom_form(request.key, &object.api_version)?;
    let kind = &form.definition().names.kind;
    if object.kind != *kind {
        return Err(Refusal::invalid("kind", format!("must be {kind}"), ""));
    }
    Ok(form)
}

fn validate(
    object: &mut CustomObject,
    request: &Request<'_>,
    subresource: &str,
    report: &mut Report,
) -> Result<(), Refusal> {
    let form = form_of(object, request)?;
    if !subresource.is_empty() && !form.has_subresource(subresource) {
        return Err(Refusal::invalid(
            subresource,
            "is not a subresource of this version",
            "update the object itself",
        ));
    }
    let old = request.old_object().and_then(Object::custom);
    form.restrict(subresource, old, object);
    warn_about_unknown(&form.normalize(object)?, request);
    object.metadata.iter_mut().for_each(|metadata| metadata.preserved_fields.clear());
    // Reject an oversized object before evaluating its rules.
    request.context.check_size(&object.clone().into(), request.stored)?;
    add_all(form.validate(object, old), report);
    Ok(())
}

fn check_definition(
    object: &CustomObject,
    request: &Request<'_>,
    report: &mut Report,
) -> Result<(), Refusal> {
    let catalog = request.context.view.catalog();
    if request.is_create && catalog.iter().count() > DEFINITIONS_MAX {
        let reason = format!(
            "the cluster has {DEFINITIONS_MAX} CustomResourceDefinitions, which is the limit: delete unused ones"
        );
        return Err(Refusal::Forbidden { reason });
    }
    // Compiling the schemas again would only slow down a change of metadata.
    if request
        .old_object()
        .and_then(Object::custom)
        .is_some_and(|old| old.content == object.content)
    {
        return Ok(());
    }
    let parsed = parse(object)?;
    // Apply reports a second create as a duplicate.
    let existing = catalog
        .iter()
        .filter(|other| !request.is_create || other.names.plural != parsed.names.plural);
    add_all(definition::check(object, &parsed, existing), report);
    if parsed.conversion.strategy == "Webhook" {
        let field = "spec.conversion.webhook.clientConfig";
        match serde_json::from_value::<Option<WebhookEndpoint>>(
            parsed.conversion.webhook["clientConfig"].clone(),
        ) {
            Ok(endpoint) => check_endpoint(field, &endpoint.unwrap_or_default(), report),
            Err(error) => report.add(field, error, ""),
        }
    }
    Ok(())
}

fn parse(object: &CustomObject) -> Result<Definition, Refusal> {
    Definition::parse(&object.content)
        .map_err(|error| Refusal::invalid("spec", error.to_string(), ""))
}

fn add_all(fields: Vec<Field>, report: &mut Report) {
    fields.into_iter().for_each(|field| report.add(field.path, field.problem, ""));
}
