//! Image build conventions shared by servers, agents and clients: phases, names and defaults.
//! Pure: no I/O.

mod legacy;

use sha2::{Digest, Sha256};

use crate::{
    image::Reference,
    intent::words,
    snapshots,
    v1::{Build, BuildStatus, ImageTag, ImageTagSpec, ObjectMeta},
};

/// The path of tunnel streams that carry a `BuildCall`.
pub const TUNNEL_PATH: &str = "/builds";
/// The annotation with the operation of a step's pod, as JSON. Only the servers can set it.
pub const STEP_ANNOTATION: &str = "boss.dev/build-step";
/// The annotation that maps a pod's containers to the names of their built images, as JSON.
pub const BUILT_IMAGES_ANNOTATION: &str = "boss.dev/built-images";
/// The label on the pods and the temporary Secrets of a build. Its value is the build's name.
pub const BUILD_LABEL: &str = "boss.dev/build";
/// The volume of a build's pod template that names the build secrets.
pub const SECRETS_VOLUME: &str = "secrets";
/// The container of a step's pod.
pub const STEP_CONTAINER: &str = "step";
/// The prefix of the names of the volumes for `RUN --mount`.
pub const MOUNT_VOLUME_PREFIX: &str = "build-mount-";
/// Stands for a command that is too long for a pod's spec. The agent takes the command from
/// [`STEP_ANNOTATION`], and an older one reports that this program does not exist.
pub const LONG_COMMAND: &str = "/dev/upgrade-the-agent-for-long-commands";
/// The `BuildAnswer.reason` for a snapshot that the node could not fetch.
pub const INPUT_UNAVAILABLE: &str = "InputUnavailable";
/// The prefix of the names of cache entries. No PodSnapshot has a dot in its name, so both kinds
/// share the image prefix of snapshots.
pub const CACHE_ENTRY_PREFIX: &str = "step.";
/// The default of `spec.stepTimeoutSeconds`.
pub const STEP_TIMEOUT_SECONDS_DEFAULT: u32 = 3_600;
/// The default of `spec.ttlSecondsAfterFinished`.
pub const TTL_SECONDS_DEFAULT: u32 = 3_600;

words! {
    /// Why a registry refused a build's pull.
    Cause, "build failure cause" {
        /// It lacks the image, or hides it from this caller.
        ImageNotFound = "ImageNotFound",
        /// It requires other credentials.
        ImageAccessDenied = "ImageAccessDenied",
    }
}

/// Returns the cause of a failed build, if it has one.
#[must_use]
pub fn cause(status: &BuildStatus) -> Option<Cause> {
    status.cause.parse().ok().or_else(|| legacy::cause(&status.message))
}

/// Returns the exit code of the `RUN` that has failed a build.
#[must_use]
pub fn exit_code(status: &BuildStatus) -> Option<i32> {
    Some(status.exit_code).filter(|code| *code != 0).or_else(|| legacy::exit_code(&status.message))
}

words! {
    /// The lifecycle phase of a build.
    Phase, "build phase" {
        /// It has not finished.
        Running = "Running",
        /// The image exists and has its names.
        Succeeded = "Succeeded",
        /// No image name has changed.
        Failed = "Failed",
    }
}

words! {
    /// The lifecycle phase of a build step.
    StepPhase, "build step phase" {
        /// It waits for earlier steps.
        Pending = "Pending",
        /// It runs, in this build or in another one.
        Running = "Running",
        /// The result of another build was used.
        Cached = "Cached",
        /// It has run.
        Succeeded = "Succeeded",
        /// It has failed the build.
        Failed = "Failed",
        /// It was stopped because another step failed.
        Canceled = "Canceled",
    }
}

impl Phase {
    /// Returns the phase of a build, which is `Running` until the servers have written a status.
    #[must_use]
    pub fn of(build: &Build) -> Self {
        build.status.as_ref().and_then(|status| status.phase.parse().ok()).unwrap_or(Self::Running)
    }
}

/// Returns the name of the ImageTag for an image name, or `None` unless that is `NAME[:TAG]`. All
/// spellings of an image name give the same result.
#[must_use]
pub fn tag_name(image: &str) -> Option<String> {
    let reference: Reference = image.parse().ok()?;
    if reference.digest().is_some() || snapshots::name_of(image).is_some() {
        return None;
    }
    let last_component = reference.repository().rsplit('/').next()?;
    let stem: String = last_component.replace(['.', '_'], "-").chars().take(30).collect();
    let hash = base16ct::lower::encode_string(&Sha256::digest(reference.to_string()));
    Some(format!("{stem}-{}", &hash[..24]))
}

/// Returns the ImageTag that gives a snapshot an image name, or `None` if the name is invalid.
#[must_use]
pub fn new_tag(namespace: &str, image: &str, snapshot: &str) -> Option<ImageTag> {
    let name = tag_name(image)?;
    Some(ImageTag {
        metadata: Some(ObjectMeta { namespace: namespace.to_owned(), name, ..Default::default() }),
        spec: Some(ImageTagSpec {
            image: image.to_owned(),
            snapshot_name: snapshot.to_owned(),
            ..Default::default()
        }),
        ..ImageTag::default()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_is_read_from_its_fields_or_else_from_the_message_of_an_older_release() {
        let read = |exit_code, cause: &str, message: &str| {
            let (cause, message) = (cause.to_owned(), message.to_owned());
            let status = BuildStatus { exit_code, cause, message, ..BuildStatus::default() };
            (super::exit_code(&status), super::cause(&status))
        };
        assert_eq!(read(3, "", "reworded"), (Some(3), None));
        assert_eq!(read(0, "ImageAccessDenied", "reworded").1, Some(Cause::ImageAccessDenied));
        assert_eq!(read(0, "", "the command exited with code 7: see its output"), (Some(7), None));
        let missing = "cannot use the image a: the registry has no image a: check the name";
        assert_eq!(read(0, "", missing), (None, Some(Cause::ImageNotFound)));
        assert_eq!(read(0, "", "the step ran out of memory"), (None, None));
    }

    #[test]
    fn only_spellings_of_the_same_image_name_share_a_tag() {
        let name = tag_name("my_app").unwrap();
        assert_eq!(tag_name("docker.io/library/my_app:latest").unwrap(), name);
        for other in ["my-app", "my_app:1", "team/my_app", "example.com/my_app"] {
            assert_ne!(tag_name(other).unwrap(), name, "{other}");
        }
        let pinned = format!("app@sha256:{}", "0".repeat(64));
        for invalid in ["", "App", "snapshot.boss.dev/app", &pinned] {
            assert_eq!(tag_name(invalid), None, "{invalid}");
        }
    }
}
