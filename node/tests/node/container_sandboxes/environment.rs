//! The environment of a container: host name, files, devices, network and variables.

use boss_sandbox::container::Network;

use super::*;

#[tokio::test]
async fn a_container_has_its_own_namespaces() {
    let output = output_of(script(
        "own",
        "hostname; cat /etc/hostname; ls /; echo --; \
         ip -o link | grep -c . ; ip addr | grep -o 127.0.0.1/8; cat /proc/1/comm; echo $$$$; id -u",
    ))
    .await;
    let lines: Vec<&str> = output.lines().collect();
    assert_eq!(lines[..2], ["own", "own"], "{output}");
    let files: Vec<&str> = lines[2..].iter().take_while(|line| **line != "--").copied().collect();
    assert_eq!(files, ["bin", "dev", "etc", "proc", "sys"], "no host files must be visible");
    let rest = &lines[3 + files.len()..];
    assert_eq!(rest, ["1", "127.0.0.1/8", "boss-init", "3", "0"], "{output}");
}

#[tokio::test]
async fn a_container_cannot_take_all_terminals_of_its_node() {
    let options = output_of(script("terminals", "grep devpts /proc/mounts")).await;
    assert!(options.contains("max=1024"), "{options}");
}

#[tokio::test]
async fn the_devices_are_those_that_programs_expect() {
    let output = output_of(script(
        "devices",
        "ls /dev; echo x > /dev/null; head=$(dd if=/dev/urandom bs=8 count=1 2>/dev/null | wc -c); echo $head; \
         echo x > /dev/shm/x && cat /dev/shm/x; ls /dev/pts; echo out > /dev/stdout",
    ))
    .await;
    let expected = "core fd full mqueue null ptmx pts random shm stderr stdin stdout tty urandom zero 8 x ptmx out";
    let devices: Vec<&str> = output.lines().filter(|line| *line != "core").collect();
    let expected: Vec<&str> = expected.split(' ').filter(|word| *word != "core").collect();
    assert_eq!(devices, expected);
}

#[tokio::test]
async fn the_host_network_is_visible_only_when_requested() {
    let links = |network| {
        output_of(with_container(
            script("network", "ls /sys/class/net | wc -l"),
            move |container| container.network = network,
        ))
    };
    assert_eq!(links(Network::None).await.trim(), "1");
    let host_links = std::fs::read_dir("/sys/class/net").unwrap().count();
    assert_eq!(links(Network::Host).await.trim(), host_links.to_string());
}

#[tokio::test]
async fn the_environment_combines_image_pod_and_start_time_variables() {
    let dir = tempfile::tempdir().unwrap();
    let runtime = provider(dir.path()).await;
    let mut spec = spec(
        "env",
        "sh",
        &["-c", "echo $PATH; echo $HOME; echo $URL; echo $0 $1 $2", "$(URL)", "$$(URL)", "$(NONE)"],
    );
    spec.env = [("HOST", "shop"), ("URL", "http://$(HOST):$(PORT)")]
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .into();
    spec.start_time_variables = vec!["PORT".to_owned()];
    runtime.prepare(&spec).await.unwrap();
    let values = [("PORT".to_owned(), "80".to_owned())].into_iter().collect();
    runtime.start(&spec.id, &values).await.unwrap();
    runtime.wait(&spec.id).await.unwrap();
    let expected = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin\n/root\nhttp://shop:80\nhttp://shop:80 $(URL) $(NONE)\n";
    assert_eq!(output(&runtime, &spec.id), expected);
}

#[tokio::test]
async fn the_working_directory_is_created_if_the_image_lacks_it() {
    let mut spec = script("folder", "readlink /proc/self/cwd");
    spec.working_dir = Some("/srv/app".to_owned());
    assert_eq!(output_of(spec).await, "/srv/app\n");
}

#[tokio::test]
async fn a_container_gets_its_requested_host_devices() {
    let spec_with_device = |path: &'static str| {
        let text = "test -c /dev/net/tun && if (: </dev/net/tun); then echo opened; fi";
        let spec = script("host-device", text);
        with_container(spec, move |container| container.host_devices = vec![path.into()])
    };
    let dir = tempfile::tempdir().unwrap();
    let error =
        provider(dir.path()).await.prepare(&spec_with_device("/dev/shm")).await.unwrap_err();
    assert!(error.to_string().contains("spec.security.hostDevices: /dev/shm"), "{error}");
    if !std::path::Path::new("/dev/net/tun").exists() {
        return boss_base::skip::unsupported("this kernel has no /dev/net/tun");
    }
    // The container has no more access to the device than its agent, which may be rootless.
    let may_open = std::fs::File::open("/dev/net/tun").is_ok();
    assert_eq!(output_of(spec_with_device("/dev/net/tun")).await == "opened\n", may_open);
}
