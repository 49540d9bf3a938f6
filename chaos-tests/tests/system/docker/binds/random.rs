//! Runs random file operations on both sides of synchronized mounts, and on a plain directory, which
//! is what both sides of a real bind mount see. `PROPTEST_RNG_SEED` selects the operations.

use std::process::Command;

use rand::{RngExt, SeedableRng, rngs::StdRng, seq::IndexedRandom};

use super::*;

const STEPS: usize = 25;
/// Prints all that is synchronized. `w/nested` is a mount of its own, and `file` a mounted file.
const DESCRIBE: &str = r#"busybox find w file | busybox sort | while read -r path; do
    if [ -L "$path" ]; then echo "$path -> $(busybox readlink "$path")"
    elif [ -d "$path" ]; then echo "$path/ $(busybox stat -c %a "$path")"
    else echo "$path $(busybox stat -c %a "$path") $(cat "$path")"; fi; done"#;

/// Returns a command. Many fail, and do so in the same way everywhere.
fn operation(random: &mut StdRng) -> String {
    let mut path = || {
        let dir = ["w", "w", "w/a", "w/b", "w/a/b", "w/nested"].choose(random).unwrap();
        format!("{dir}/{}", ["a", "b", "c"].choose(random).unwrap())
    };
    let (first, second) = (path(), path());
    let file = if random.random_ratio(1, 5) { "file" } else { &first };
    let text = random.random_range(100..1000);
    match random.random_range(0..13) {
        0 => format!("echo {text} >>{file}"),
        1 => format!("echo {text} >{file}"),
        // All of these files have the same size and time.
        2..=4 => format!("echo {text} >{file} && busybox touch -d 2020-01-01 {file}"),
        5 => format!("busybox mv -T {first} {second}"),
        6 => format!("busybox rm -r {first}"),
        7 | 8 => format!("busybox mkdir -p {first}"),
        9 => format!("busybox ln -sT c {first}"),
        10 | 11 => {
            let dir = ["w", "w/a", "w/b", "w/a/b", "w/nested"].choose(random).unwrap();
            let mode = [700, 750, 1777].choose(random).unwrap();
            format!("test -d {dir} && busybox chmod {mode} {dir}")
        }
        _ => {
            format!("test -f {file} && busybox chmod {} {file}", [600, 755].choose(random).unwrap())
        }
    }
}

fn shell(dir: &Path, script: &str) -> String {
    let output = Command::new("sh").args(["-c", script]).current_dir(dir).output().unwrap();
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn random_operations_have_the_result_of_a_real_mount() {
    let seed = std::env::var("PROPTEST_RNG_SEED").map_or(1, |seed| seed.parse().unwrap());
    test_with_checkpoints(async move |docker, dir| {
        let (random, real) = (&mut StdRng::seed_from_u64(seed), docker.cli.home().join("real"));
        fs::create_dir(&real).unwrap();
        for root in [&dir, &real] {
            shell(root, "mkdir -p w/nested; echo first >file");
        }
        let mounts =
            ["w", "w/nested", "file"].map(|name| format!("-v {}/{name}:/{name}", dir.display()));
        docker.run(&format!("run -d --name box -w / {} {IMAGE} sleep 600", mounts.join(" "))).await;
        let (bossctl, mut history) = (Bossctl::of(&docker.cluster), String::new());
        for _ in 0..STEPS {
            let operations: Vec<_> = (0..4).map(|_| operation(random)).collect();
            let script = format!("umask 022; {}; true", operations.join("; "));
            let (is_local, event) = (random.random_bool(0.4), random.random_range(0..12));
            history = format!("{history}\nlocal: {is_local}, event {event}: {script}");
            shell(&real, &script);
            if event < 3 {
                docker.serve.kill();
            }
            if is_local {
                shell(&dir, &script);
            } else {
                bossctl.succeed(&["exec", "box", "--", "sh", "-c", &script]).await;
            }
            match event {
                0..3 => docker.serve.restart().await,
                3 => _ = docker.run("restart -t 0 box").await,
                4 => _ = (docker.run("kill box").await, docker.run("start box").await),
                5 => _ = bossctl.succeed(&["move", "box"]).await,
                _ => {}
            }
            let expected = shell(&real, DESCRIBE);
            assert_eq!(exec(docker, DESCRIBE).await, expected, "container, seed {seed}:{history}");
            assert_eq!(shell(&dir, DESCRIBE), expected, "client, seed {seed}:{history}");
        }
    });
}
