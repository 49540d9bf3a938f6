//! A server whose wall clock is off does not lead, and says so.

use boss_chaos_tests::{
    alerts::Scrapes,
    clock::Wrong,
    cluster::{Apart, Cluster, Spec, Where},
    http, needs,
    nemesis::Family,
    net, wait,
};

#[test]
fn a_leader_whose_clock_jumps_leaves_it_to_another_server_and_says_why() {
    if !needs::are_met(&[Family::Clock]) {
        return;
    }
    let place = Where::Apart(Apart { wrong_clocks: true, ..Apart::default() });
    net::on_own_machine(async || {
        Box::pin(jump(Spec { servers: 3, nodes: 0, place, ..Spec::default() })).await
    })
    .expect("root may do this");
}

async fn jump(spec: Spec) {
    let cluster = Cluster::start(spec).await;
    let leader = cluster.leader().await;
    let clock = cluster.clock(leader).expect("it has one of its own");
    clock.set(Wrong { offset_ms: 20_000, per_million: 0 }).expect("its file is ours");

    let alarm = cluster.wait("another server leads, and the status says why", async || {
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
    let (_, ready) =
        http::get(&cluster.addresses(leader).http, "/readyz").await.expect("it answers");
    assert!(ready.starts_with("ok; its clock is"), "it serves all the same: {ready}");
    let mut scrapes = Scrapes::of([cluster.addresses(leader).http.clone()]);
    // Longer than a minute.
    scrapes.take(6).await;
    scrapes.expect(&["BossClockOff"], &["BossClockOff"]).await;

    clock.set(Wrong::default()).expect("its file is ours");
    let quiet = cluster.wait("nothing is said of a clock that is right again", async || {
        let status = cluster.admin().status().await.map_err(|status| status.to_string())?;
        wait::holds(status.alarms.is_empty(), format!("{:?}", status.alarms))
    });
    quiet.await;
}
