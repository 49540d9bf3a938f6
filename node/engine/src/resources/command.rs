//! Combines a container's command, environment and working directory with the image's defaults, by
//! the rules of Kubernetes. Pure: no I/O.

use boss_guest::trust;
use boss_node_images::ImageConfig;
use boss_node_runtime::Error;
use boss_proto::intent::Reason;
use boss_sandbox::{
    Spec, Workload,
    variables::{DEFAULT_PATH, escape},
};

/// Fills in the image's defaults for fields that the pod leaves unset. `$(NAME)` is never expanded
/// in values from the image, so they are escaped.
pub(super) fn apply_image_defaults(spec: &mut Spec, image: &ImageConfig) -> Result<(), Error> {
    if spec.program.is_empty() {
        // `ENTRYPOINT [""]` is how a Dockerfile clears the entrypoint of its base image.
        let entrypoint = if image.entrypoint == [""] { &[][..] } else { &image.entrypoint };
        let mut command = entrypoint.iter().map(|word| escape(word)).collect::<Vec<_>>();
        if spec.args.is_empty() {
            command.extend(image.command.iter().map(|word| escape(word)));
        }
        command.append(&mut spec.args);
        let mut words = command.into_iter();
        spec.program = words.next().filter(|program| !program.is_empty()).ok_or_else(|| {
            let problem =
                "no command specified: the image has no entrypoint or command; set spec.containers[0].command";
            Error::sandbox(Reason::CreateFailed, problem)
        })?;
        spec.args = words.collect();
    }
    keep_image_cas(spec, image);
    let path = ("PATH".to_owned(), DEFAULT_PATH.to_owned());
    let image_env =
        image.env_for(&spec.env).into_iter().map(|(name, value)| (name, escape(&value)));
    spec.env = [path].into_iter().chain(image_env).chain(std::mem::take(&mut spec.env)).collect();
    // The image's signal is meant for its program, and may be one that is ignored by default.
    if spec.stop_signal.is_empty() && !spec.is_idle() {
        spec.stop_signal.clone_from(&image.stop_signal);
    }
    if spec.working_dir.is_none() {
        spec.working_dir = Some(image.working_dir.clone()).filter(|dir| !dir.is_empty());
    }
    spec.working_dir.get_or_insert_with(|| "/".to_owned());
    Ok(())
}

/// Keeps the trust of an image that names its own CAs in the credential proxy's variables.
fn keep_image_cas(spec: &mut Spec, image: &ImageConfig) {
    let Workload::Container(container) = &mut spec.workload else { return };
    if container.trusted_ca.is_empty() {
        return;
    }
    for (name, path) in image.env_for(&spec.env) {
        let Some(replaced) = trust::VARIABLES.iter().find(|(other, _)| *other == name) else {
            continue;
        };
        if path.starts_with('/') && path != replaced.1 {
            container.image_bundles.push(path);
            let variables =
                spec.env.iter_mut().filter(|(key, value)| (&**key, &**value) == *replaced);
            variables.for_each(|(_, value)| trust::BUNDLE.clone_into(value));
        }
    }
}

#[cfg(test)]
mod tests {
    use boss_sandbox::SandboxId;

    use super::*;

    fn words(text: &str) -> Vec<String> {
        text.split_ascii_whitespace().map(str::to_owned).collect()
    }

    /// Checks one row of the table in the Kubernetes documentation.
    fn check(image: (&str, &str), pod: (&str, &str), expected: &str) {
        let config = ImageConfig {
            entrypoint: words(image.0),
            command: words(image.1),
            ..ImageConfig::default()
        };
        let mut spec = Spec::empty(SandboxId { uid: "u".to_owned(), attempt: 1 });
        let mut command = words(pod.0).into_iter();
        spec.program = command.next().unwrap_or_default();
        spec.args = command.chain(words(pod.1)).collect();
        apply_image_defaults(&mut spec, &config).unwrap();
        let command_line = std::iter::once(spec.program).chain(spec.args).collect::<Vec<_>>();
        assert_eq!(command_line, words(expected), "{image:?} {pod:?}");
    }

    #[test]
    fn the_pods_command_and_args_override_the_images() {
        check(("/ep-1", "foo bar"), ("", ""), "/ep-1 foo bar");
        check(("/ep-1", "foo bar"), ("/ep-2", ""), "/ep-2");
        check(("/ep-1", "foo bar"), ("", "zoo boo"), "/ep-1 zoo boo");
        check(("/ep-1", "foo bar"), ("/ep-2 x", "zoo boo"), "/ep-2 x zoo boo");
        check(("", "sh -c a"), ("", ""), "sh -c a");
        check(("", "sh $(A)"), ("", "ls $(A)"), "ls $(A)");
        check(("", "sh $(A)"), ("", ""), "sh $$(A)");
    }

    #[test]
    fn an_entrypoint_of_one_empty_string_is_no_entrypoint() {
        let entrypoint = vec![String::new()];
        let config = ImageConfig { entrypoint, command: words("echo a"), ..ImageConfig::default() };
        for (args, expected) in [("", ("echo", "a")), ("ls b", ("ls", "b"))] {
            let mut spec = Spec::empty(SandboxId { uid: "u".to_owned(), attempt: 1 });
            spec.args = words(args);
            apply_image_defaults(&mut spec, &config).unwrap();
            assert_eq!((&*spec.program, spec.args), (expected.0, words(expected.1)));
        }
    }

    #[test]
    fn an_image_without_a_program_needs_a_command() {
        let mut spec = Spec::empty(SandboxId { uid: "u".to_owned(), attempt: 1 });
        let error = apply_image_defaults(&mut spec, &ImageConfig::default()).unwrap_err();
        assert!(error.to_string().contains("set spec.containers[0].command"), "{error}");
    }

    #[test]
    fn the_pods_variables_override_the_images_and_the_working_dir_defaults_to_the_images() {
        let config = ImageConfig {
            command: words("sh"),
            env: vec![("PATH".to_owned(), "/own".to_owned()), ("A".to_owned(), "$(B)".to_owned())],
            working_dir: "/srv".to_owned(),
            ..ImageConfig::default()
        };
        let mut spec = Spec::empty(SandboxId { uid: "u".to_owned(), attempt: 1 });
        spec.env = vec![("A".to_owned(), "1".to_owned())];
        apply_image_defaults(&mut spec, &config).unwrap();
        let names: Vec<String> =
            spec.env.iter().map(|(name, value)| format!("{name}={value}")).collect();
        assert_eq!(names[1..], ["PATH=/own", "A=$$(B)", "A=1"]);
        assert_eq!(spec.working_dir.as_deref(), Some("/srv"));
    }
}
