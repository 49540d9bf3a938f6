//! Tests that a server with a skewed wall clock gives up leadership and reports why.

use boss_chaos_tests::{
    alerts::Scrapes,
    clock::Skew,
    cluster::{Cluster, Isolation, Placement, Spec},
    http,
    nemesis::Family,
    net, requirements, wait,
};

#[test]
fn a_leader_whose_clock_jumps_steps_down_and_reports_why() {
    if !requirements::are_met(&[Family::Clock]) {
        return;
    }
    let placement = Placement::Isolated(Isolation { skewed_clocks: true, ..Isolation::default() });
    net::in_new_namespaces(async || {
        jump_leader_clock(Spec { servers: 3, nodes: 0, placement, ..Spec::default() }).await
    })
    .expect("root can create a network namespace");
}

async fn jump_leader_clock(spec: Spec) {
    let cluster = Cluster::start(spec).await;
    let leader = cluster.leader().await;
    let clock = cluster.clock(leader).expect("the server has its own clock");
    clock.set(Skew { offset_ms: 20_000, drift_ppm: 0 }).expect("the clock file is writable");

    let alarm = cluster.wait("leadership moves and the status has a clock alarm", async || {
        let status = cluster.admin().status().await.map_err(|status| status.to_string())?;
        let alarm = status.alarms.iter().find(|alarm| alarm.contains("its clock is")).cloned();
        alarm
            .filter(|_| ![0, leader].contains(&status.leader_id))
            .ok_or_else(|| format!("{status:?}"))
    });
    let alarm = alarm.await;
    assert!(alarm.starts_with(&format!("server {leader}: its clock is")), "{alarm}");
    assert!(
        alarm.contains("ahead of the other servers'") && alarm.contains("does not lead"),
        "{alarm}"
    );
    let (_, ready) = http::get(&cluster.addresses(leader).http, "/readyz")
        .await
        .expect("the HTTP request succeeds");
    assert!(ready.starts_with("ok; its clock is"), "the server stays ready: {ready}");
    let mut scrapes = Scrapes::new([cluster.addresses(leader).http.clone()]);
    // Six scrapes span more than a minute of simulated time.
    scrapes.scrape(6).await;
    scrapes.expect(&["BossClockOff"], &["BossClockOff"]).await;

    clock.set(Skew::default()).expect("the clock file is writable");
    let cleared = cluster.wait("the alarm clears once the clock is correct", async || {
        let status = cluster.admin().status().await.map_err(|status| status.to_string())?;
        wait::holds(status.alarms.is_empty(), format!("{:?}", status.alarms))
    });
    cleared.await;
}
