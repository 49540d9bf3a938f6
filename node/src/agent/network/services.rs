//! Follows what pods find around them, the services and nodes of the cluster, and tells it to their networks.

use boss_base::tasks::{OnExit, Tasks};
use boss_client::{Client, Informer, Query};
use boss_proto::{
    object::Resource,
    v1::{Node, Service},
};

use crate::network::Networks;

pub(crate) fn start(client: &Client, networks: &Networks, tasks: &Tasks) {
    let mut services = Informer::<Service>::start(client, Query::all(Service::KIND), tasks);
    let told = networks.clone();
    follow("services", tasks, async move {
        // Before all are known, those that an earlier agent knew are good.
        services.synced().await;
        loop {
            told.serve(services.list()).await;
            services.changed().await;
        }
    });
    let mut nodes = Informer::<Node>::start(client, Query::all(Node::KIND), tasks);
    let told = networks.clone();
    follow("nodes", tasks, async move {
        nodes.synced().await;
        loop {
            told.meet(&nodes.list()).await;
            nodes.changed().await;
        }
    });
}

fn follow(what: &'static str, tasks: &Tasks, following: impl Future<Output = ()> + Send + 'static) {
    let token = tasks.token();
    tasks.spawn(what, OnExit::Log, async move {
        token.run_until_cancelled_owned(following).await;
    });
}
