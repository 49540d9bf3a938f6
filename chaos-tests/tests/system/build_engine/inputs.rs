//! Tests the inputs of steps: the files of other stages, and long commands.

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn the_cache_follows_the_files_that_a_step_reads_from_another_stage() {
    let cluster = containers::cluster(Spec { servers: 1, ..Spec::default() }).await;
    for (change, expected) in [
        ("true", "Succeeded"),
        ("echo unrelated > /other; busybox touch -t 200001010000 /out/a", "Cached"),
        ("echo 2 > /out/a", "Succeeded"),
        ("busybox chown 5 /out/a", "Succeeded"),
        ("busybox cp /out/a /out/b", "Succeeded"),
        ("busybox ln /out/a /out/b", "Succeeded"),
    ] {
        let lines = [
            &format!("RUN busybox mkdir /out; echo 1 > /out/a; {change}"),
            "FROM localhost/shell AS second",
            "RUN --mount=from=first,source=/out,target=/in cat /in/a > /file",
            "FROM scratch",
            "COPY --from=first /out/* /",
            "COPY --from=second /file /",
        ];
        let status = build(&cluster, "", &lines).await;
        let readers = status.steps.iter().filter(|step| step.text.contains("from=first"));
        let phases: Vec<_> = readers.map(|step| step.phase.as_str()).collect();
        assert_eq!(phases, [expected; 2], "{change}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn commands_and_heredocs_may_be_larger_than_a_pod() {
    let cluster = containers::cluster(Spec { servers: 1, ..Spec::default() }).await;
    let count = |lines| format!("{}echo $n >> /file", "n=\"$((n+1))\"\n".repeat(lines));
    let lines = [
        format!("RUN <<'END'\n{}\nEND", count(10_000)),
        format!("RUN <<'END'\n#!/bin/sh\n{}\nEND", count(30_000)),
        format!("COPY <<'END' /script\n{}\nEND\nRUN sh /script", count(20_000)),
    ];
    build(&cluster, "-t long", &lines.each_ref().map(String::as_str)).await;
    assert_eq!(file_of(&cluster, "long").await, "10000\n30000\n20000\n");
}
