//! Runs the container tests as an unprivileged user, with and without ranges in /etc/subuid.

use std::process::Command;

use super::*;

/// Runs tests in a private mount namespace that has its own /etc/subuid and /etc/subgid, and in
/// which the user can read this build's binaries. The host is not changed.
const AS_NORMAL_USER: &str = r#"
program=$1; dir=$2; owner=$3; tests=$4; target=${program%/*/build/*}
echo "$owner:200000:65536" > "$dir/table"
mount --bind "$dir/table" /etc/subuid
mount --bind "$dir/table" /etc/subgid
mkdir "$dir/target"; mount --rbind "$target" "$dir/target"
above=$target; closed=
while [ "$above" != / ]; do
    [ $(($(stat -c 0%a "$above") & 1)) = 1 ] || closed=$above
    above=$(dirname "$above")
done
if [ -n "$closed" ] && [ "$closed" != "$target" ]; then
    mount -t tmpfs -o mode=755 none "$closed"
    mkdir -p "$target"; mount --rbind "$dir/target" "$target"
fi
chmod 755 "$dir"; mkdir "$dir/home"; chown daemon "$dir/home"; cd "$dir/home"
HOME=$dir/home TMPDIR=$dir/home exec setpriv --reuid daemon --regid daemon --clear-groups "$program" $tests --nocapture
"#;

#[test]
fn an_unprivileged_user_with_subuid_ranges_passes_the_container_tests() {
    test_as_normal_user(
        "daemon",
        "container_sandboxes::privileges:: container_sandboxes::environment:: \
         container_sandboxes::pid_one:: container_sandboxes::pods:: container_sandboxes::copies::",
    );
}

#[tokio::test]
async fn an_unprivileged_user_without_subuid_ranges_runs_only_root_containers() {
    if is_root() {
        return test_as_normal_user("nobody", "without_subuid_ranges");
    }
    if boss_sandbox::container::has_subordinate_ids() {
        return boss_base::skip::unsupported("this user has ranges in /etc/subuid");
    }
    let in_groups =
        with_container(script("groups", "id -u"), |container| container.security.groups = vec![4]);
    assert_eq!(output_of(in_groups).await, "0\n");
    let dir = tempfile::tempdir().unwrap();
    let runtime = provider(dir.path()).await;
    let other =
        with_container(script("other", "id -u"), |container| container.security.user = Some(101));
    runtime.prepare(&other).await.unwrap();
    let started = runtime.start(&other.id, &Values::default()).await;
    let result = format!("{started:?} {:?}", runtime.wait(&other.id).await);
    assert!(result.contains("/etc/subuid"), "{result}");
}

/// Runs `tests` of this binary as the user daemon, with subordinate ID ranges assigned only to
/// `owner`.
fn test_as_normal_user(owner: &str, tests: &str) {
    if !is_root() {
        return boss_base::skip::missing("only root can assign subordinate ID ranges");
    }
    let dir = tempfile::tempdir().unwrap();
    let program = std::env::current_exe().unwrap();
    let test_output = Command::new("unshare")
        .args(["--mount", "--propagation", "private", "sh", "-euc", AS_NORMAL_USER, "sh"])
        .arg(program)
        .arg(dir.path())
        .args([owner, tests])
        // Only the target directory is made accessible to that user.
        .env_remove("BOSS_CHAOS_BINARIES")
        .output()
        .unwrap();
    let stdout = String::from_utf8_lossy(&test_output.stdout);
    let errors = String::from_utf8_lossy(&test_output.stderr);
    assert!(test_output.status.success() && !stdout.contains("skipped"), "{stdout}\n{errors}");
}
