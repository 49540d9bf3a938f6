//! Adds E2B's default user to a VM whose node agent or guest agent is of release 0.3.0.

use boss_client::{
    Sandbox,
    sandbox::{Command, CommandOptions, DEFAULT_USER_CONDITION},
};
use boss_proto::{intent::SandboxClass, snapshots, v1};

use super::Problem;

/// The output limit of the script.
const OUTPUT_BYTES_MAX: usize = 1 << 20;

/// A script that adds E2B's default user to an image that lacks it, if the node has not done so. It
/// parses with shell builtins, because every program that it starts would delay each create.
const ADD_USER_SCRIPT: &str = r#"set -e
ids=: known=
for file in /etc/passwd /etc/group; do
    [ ! -e $file ] || while IFS=: read -r name _ id _ || [ -n "$name" ]; do
        ids=$ids$id:
        [ "$file $name" != '/etc/passwd user' ] || known=yes
    done <$file
done
[ -z "$known" ] || [ ! -d /home/user ] || exit 0
if [ -z "$known" ]; then
    id=1000
    while case $ids in *:$id:*) true ;; *) false ;; esac; do id=$((id + 1)); done
    echo "user:x:$id:$id::/home/user:/bin/bash" >>/etc/passwd
    echo "user:x:$id:" >>/etc/group
    [ ! -e /etc/shadow ] || echo 'user:*:1::::::' >>/etc/shadow
fi
mkdir -p /home/user /etc/sudoers.d
echo 'user ALL=(ALL:ALL) NOPASSWD: ALL' >/etc/sudoers.d/user
exec chown user: /home/user"#;

fn has_default_user(pod: &v1::Pod) -> bool {
    // A VM's snapshot contains its guest agent, which may be older than the node's.
    let is_restored_vm = pod.spec.as_ref().is_some_and(|spec| {
        spec.sandbox_class != SandboxClass::Container.as_str()
            && snapshots::used_by(spec).next().is_some()
    });
    let mut conditions = pod.status.iter().flat_map(|status| &status.conditions);
    !is_restored_vm
        && conditions.any(|condition| {
            condition.r#type == DEFAULT_USER_CONDITION && condition.status == "True"
        })
}

/// Adds the user, unless the node has done so.
pub(super) async fn add_user(sandbox: &Sandbox, pod: &v1::Pod) -> Result<(), Problem> {
    if has_default_user(pod) {
        return Ok(());
    }
    let command = Command {
        user: "0".to_owned(),
        working_dir: "/".to_owned(),
        ..Command::new(["sh", "-c", ADD_USER_SCRIPT])
    };
    // Use a fixed id, so that a retry that overtakes the original request does not add the user
    // twice.
    let options = CommandOptions { id: "e2b-user".to_owned(), ..CommandOptions::default() };
    let output = sandbox.run_command(command, options, OUTPUT_BYTES_MAX).await?;
    if output.success() {
        return Ok(());
    }
    let message = &output.record.message;
    let stderr = String::from_utf8_lossy(&output.stderr);
    Err(format!("failed to add the user `user` to the image: {message}{}", stderr.trim()).into())
}
