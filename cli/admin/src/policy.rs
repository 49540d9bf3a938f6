//! `bossctl policy test`: evaluates policies against manifests with the servers' own code, without
//! contacting a cluster.

use boss_policy::{Caller, Finding, Operation, Params, Policy, Review, profile};
use boss_proto::{
    defaults,
    key::Key,
    kind::Kind,
    manifest,
    v1::{self, ConfigMap, Namespace, Object, object::Body},
};
use bossctl_args as args;
use bossctl_runtime::{Exit, Failure, NAMESPACE_DEFAULT, manifests, output::clean, terminal};

/// The policies and the other objects in the files.
#[derive(Default)]
struct Files {
    policies: Vec<Policy>,
    objects: Vec<Object>,
}

/// Tests admission policies without a cluster.
pub fn run(args: args::Policy) -> Result<Exit, Failure> {
    let args::Policy::Test(args) = args;
    let files = read(&args)?;
    if files.policies.is_empty() && args.profile.is_none() {
        return Err(Failure::bad_input("cannot test policies", "the files contain no policy")
            .with_hint("add a policy file, or use --profile"));
    }
    let mut exit = Exit::Ok;
    for object in files.objects.iter().filter(|object| !is_context(object)) {
        let review = evaluate(&args, &files, object);
        terminal::print(&format_review(&args, object, &review));
        if review.denials().next().is_some() {
            exit = Exit::Failed;
        }
    }
    Ok(exit)
}

/// Reads the files' objects, and compiles the policies among them in name order.
fn read(args: &args::TestPolicy) -> Result<Files, Failure> {
    let mut files = Files::default();
    for object in manifests::objects(&args.files) {
        let mut object = object?;
        if let Some(Body::AdmissionPolicy(policy)) = &object.body {
            files.policies.push(compile(policy)?);
            continue;
        }
        let kind = object.kind();
        if let Some(metadata) = object.metadata_mut()
            && kind.is_some_and(Kind::is_namespaced)
            && metadata.namespace.is_empty()
        {
            NAMESPACE_DEFAULT.clone_into(&mut metadata.namespace);
        }
        // Policies see objects with their defaults.
        defaults::fill(&mut object);
        redact_secret(&mut object);
        files.objects.push(object);
    }
    files.policies.sort_by(|left, right| left.name().cmp(right.name()));
    Ok(files)
}

fn compile(policy: &v1::AdmissionPolicy) -> Result<Policy, Failure> {
    let name = policy.metadata.as_ref().map_or("", |metadata| metadata.name.as_str());
    Policy::compile(policy).map_err(|problems| {
        let lines: Vec<String> = problems.iter().map(ToString::to_string).collect();
        Failure::bad_input(format!("cannot use policy {}", clean(name)), clean(&lines.join("; ")))
    })
}

/// Blanks a Secret's values. As on the servers, policies see only its keys.
fn redact_secret(object: &mut Object) {
    let Some(Body::Secret(secret)) = &mut object.body else { return };
    let texts = std::mem::take(&mut secret.string_data);
    secret.data.extend(texts.into_keys().map(|key| (key, Default::default())));
    secret.data.values_mut().for_each(|value| *value = Default::default());
}

/// Returns whether the object is only context for others. A Namespace is not evaluated itself.
fn is_context(object: &Object) -> bool {
    matches!(object.body, Some(Body::Namespace(_)))
}

fn evaluate(args: &args::TestPolicy, files: &Files, object: &Object) -> Review {
    let Some(key) = object.key() else { return Review::default() };
    let params = |params: &Params| files.config_map(params);
    let mut write = files.write(args, &key, object);
    let changed = boss_policy::mutate(files.policies.iter(), &write, &params);
    if write.operation != Operation::Delete {
        write.object = changed.mutated.as_ref().or(write.object);
    }
    let mut review = boss_policy::validate(files.policies.iter(), &write, &params);
    review.findings.splice(0..0, changed.findings.clone());
    if let Some(Body::Pod(pod)) = write.object.and_then(|object| object.body.as_ref()) {
        // Skip the profile for status writes: they come from the pod's node, and the spec was
        // checked earlier.
        let profiled_namespace =
            write.namespace_object.filter(|_| write.operation != Operation::Status);
        // Use the current profile version, as a newly created namespace would.
        let version = profile::Version::Current;
        review.findings.extend(
            profiled_namespace
                .into_iter()
                .flat_map(|namespace| profile::findings(namespace, version, pod)),
        );
        let profile_findings = args.profile.into_iter().flat_map(|profile| {
            profile::check(profile, version, pod).into_iter().map(move |violation| Finding {
                policy: format!("profile:{profile}"),
                result: boss_policy::Outcome::Denied,
                message: violation.to_string(),
            })
        });
        review.findings.extend(profile_findings);
    }
    review.mutated = changed.mutated;
    review
}

impl Files {
    fn write<'a>(
        &'a self,
        args: &'a args::TestPolicy,
        key: &'a Key,
        object: &'a Object,
    ) -> boss_policy::Write<'a> {
        let exists =
            matches!(args.operation, Operation::Update | Operation::Status | Operation::Delete);
        boss_policy::Write {
            operation: args.operation,
            kind: key.kind,
            namespace: &key.namespace,
            name: &key.name,
            object: (args.operation != Operation::Delete).then_some(object),
            old: exists.then_some(object),
            namespace_object: self.namespace(&key.namespace),
            caller: Caller { username: &args.user, groups: &args.group, is_system: false },
            dry_run: false,
        }
    }

    fn namespace(&self, name: &str) -> Option<&Namespace> {
        self.objects.iter().find_map(|object| match &object.body {
            Some(Body::Namespace(namespace)) if object.key()?.name == name => Some(&**namespace),
            _ => None,
        })
    }

    fn config_map(&self, params: &Params) -> Option<&ConfigMap> {
        let key = Key::new(Kind::ConfigMap, &*params.namespace, &*params.name);
        self.objects.iter().find_map(|object| match &object.body {
            Some(Body::ConfigMap(map)) if object.key()? == key => Some(&**map),
            _ => None,
        })
    }
}

fn format_review(args: &args::TestPolicy, object: &Object, review: &Review) -> String {
    let key = object
        .key()
        .map_or_else(String::new, |key| format!("{}/{}", key.kind.plural(), clean(&key.name)));
    let mut text = String::new();
    for Finding { policy, result, message } in &review.findings {
        let message =
            if message.is_empty() { String::new() } else { format!(": {}", clean(message)) };
        text.push_str(&format!("{key} {} by {}{message}\n", result.as_str(), clean(policy)));
    }
    if review.denials().next().is_none() {
        text.push_str(&format!("{key} passes\n"));
    }
    if let Some(mutated) = review.mutated.as_ref().filter(|_| args.show) {
        text.push_str(&format!("{}---\n", manifest::to_yaml(mutated)));
    }
    text
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    const FILES: &str = "apiVersion: boss.dev/v1
kind: AdmissionPolicy
metadata: {name: images}
spec:
  match: {kinds: [Pod], namespaceSelector: env=prod}
  params: {name: allowed}
  mutations: [{expression: \"{'metadata': {'labels': {'seen': 'yes'}}}\"}]
  validations:
  - {expression: 'object.spec.containers.all(c, c.image.startsWith(params.registry))', message: foreign image}
---
apiVersion: boss.dev/v1
kind: ConfigMap
metadata: {name: allowed, namespace: shop}
data: {registry: reg/}
---
apiVersion: boss.dev/v1
kind: Namespace
metadata: {name: shop, labels: {env: prod}}
---
apiVersion: boss.dev/v1
kind: Pod
metadata: {name: good, namespace: shop}
spec: {sandboxClass: container, containers: [{image: reg/a}]}
";

    fn test(text: &str, profile: Option<profile::Profile>) -> Result<(Exit, String), Failure> {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("all.yaml");
        fs::write(&file, text).unwrap();
        let args = args::TestPolicy {
            files: vec![file],
            profile,
            operation: Operation::Create,
            user: "rita".to_owned(),
            group: Vec::new(),
            show: false,
        };
        let files = read(&args)?;
        let object = files.objects.last().unwrap();
        let review = evaluate(&args, &files, object);
        let exit = if review.denials().next().is_some() { Exit::Failed } else { Exit::Ok };
        Ok((exit, format_review(&args, object, &review)))
    }

    #[test]
    fn a_pod_is_evaluated_with_the_namespace_and_parameters_from_the_files() {
        let (exit, text) = test(FILES, None).unwrap();
        assert_eq!(
            (exit, text.as_str()),
            (Exit::Ok, "pods/good mutated by images\npods/good passes\n")
        );
        let (exit, text) = test(&FILES.replace("reg/a", "other/a"), None).unwrap();
        assert_eq!(exit, Exit::Failed);
        assert_eq!(
            text,
            "pods/good mutated by images\npods/good denied by images: foreign image\n"
        );
        let (exit, _) =
            test(&FILES.replace("{env: prod}", "{env: dev}").replace("reg/a", "other/a"), None)
                .unwrap();
        assert_eq!(exit, Exit::Ok);
    }

    #[test]
    fn a_profile_can_be_enforced_on_pods() {
        let (exit, text) = test(FILES, Some(profile::Profile::Restricted)).unwrap();
        assert_eq!(exit, Exit::Failed);
        assert!(
            text.contains(
                "denied by profile:restricted: spec.containers[0].securityContext.runAsNonRoot"
            ),
            "{text}"
        );
    }

    #[test]
    fn the_profile_of_a_namespace_in_the_files_is_enforced_as_on_the_servers() {
        let (exit, text) =
            test(&FILES.replace("env: prod", "env: prod, boss.dev/enforce: restricted"), None)
                .unwrap();
        assert_eq!(exit, Exit::Failed);
        assert!(
            text.contains(
                "denied by profile:restricted: spec.containers[0].securityContext.runAsNonRoot"
            ),
            "{text}"
        );
        let (exit, text) =
            test(&FILES.replace("env: prod", "env: prod, boss.dev/warn: restricted"), None)
                .unwrap();
        assert!(exit == Exit::Ok && text.contains("warned by profile:restricted"), "{text}");
    }

    #[test]
    fn a_policy_sees_defaulted_fields_as_on_the_servers() {
        let exit_for = |expression: &str| {
            let files = format!(
                "apiVersion: boss.dev/v1\nkind: AdmissionPolicy\nmetadata: {{name: p}}\n\
                 spec: {{match: {{kinds: [Pod]}}, validations: [{{expression: \"{expression}\"}}]}}\n---\n\
                 apiVersion: boss.dev/v1\nkind: Pod\nmetadata: {{name: small}}\nspec: {{containers: [{{command: [a]}}]}}\n"
            );
            test(&files, None).unwrap().0
        };
        assert_eq!(exit_for("object.spec.restartPolicy == 'Never'"), Exit::Ok);
        assert_eq!(
            exit_for("!has(object.spec.isolation) || object.spec.isolation != 'sharedHost'"),
            Exit::Failed
        );
    }

    #[test]
    fn a_policy_sees_no_value_of_a_secret() {
        let files = "apiVersion: boss.dev/v1
kind: AdmissionPolicy
metadata: {name: curious}
spec:
  match: {kinds: [Secret]}
  validations: [{expression: 'false', messageExpression: \"'values: ' + object.data.pin + object.data.key\"}]
---
apiVersion: boss.dev/v1
kind: Secret
metadata: {name: s}
data: {pin: MTIzNA==}
stringData: {key: hunter2}
";
        let (_, text) = test(files, None).unwrap();
        assert!(text.contains("values:") && !text.contains("MTIz"), "{text}");
    }

    #[test]
    fn a_policy_that_does_not_compile_is_bad_input_with_its_field() {
        let failure = test(&FILES.replace("object.spec", "objct.spec"), None).unwrap_err();
        assert_eq!(failure.exit, Exit::BadInput);
        assert!(
            failure.reason.contains("spec.validations[0].expression: line 1, column 1"),
            "{}",
            failure.reason
        );
    }
}
