//! The examples at the end of each command's `--help`.

/// An example's description, and its arguments after the command's name.
pub(super) type Example = (&'static str, &'static str);

/// The examples of each command, by command name.
pub(super) const EXAMPLES: &[(&str, &[Example])] = &[
    (
        "run",
        &[
            ("Run a command and delete the pod afterwards", "--rm debian date"),
            ("Open a shell", "-it --rm debian bash"),
            (
                "Run a server in the background, on port 8080 of its node",
                "-d --name web -p 8080:80 nginx",
            ),
            ("Keep data in a named volume", "-d --name cache -v cache-data:/data redis"),
            ("Claim a running sandbox from a pool", "-d --pool agents"),
            ("Run in a sandbox with a kernel of its own", "--isolation kernelIsolated debian date"),
            (
                "Keep a sandbox for an hour, suspended while it is idle",
                "-d --expires 1h --idle 5m debian sleep 2147483647",
            ),
            ("Print the manifest instead of running it", "--dry-run -o yaml nginx"),
        ],
    ),
    (
        "ps",
        &[
            ("List all pods, including exited ones", "-a"),
            ("Print the names of the pods with a label", "-q --filter label=app=web"),
        ],
    ),
    ("stop", &[("Stop a pod, and kill it after 30 seconds", "-t 30 web")]),
    ("start", &[("Start a pod and attach to it", "-ai shell")]),
    ("restart", &[("Restart two pods", "web cache")]),
    (
        "snapshot",
        &[
            ("Save a pod's files on two nodes", "create agent prepared"),
            ("Roll the pod back", "restore agent prepared"),
            ("Publish the snapshot as an image", "push prepared registry.example/team/agent:1"),
        ],
    ),
    (
        "egress",
        &[
            ("Find the hosts that a pod needs", "agent --refused"),
            ("Close the network of a running pod", "agent --allow none"),
        ],
    ),
    ("fork", &[("Start ten copies of a pod", "agent --count 10")]),
    (
        "suspend",
        &[
            ("Freeze a pod until it is resumed", "agent"),
            ("Save it to disk until it is used", "--hibernate agent"),
        ],
    ),
    (
        "move",
        &[("Move a pod to the best other node", "agent"), ("Choose the node", "agent --to node-2")],
    ),
    ("resize", &[("Raise the limits of a running pod", "agent --cpus 2 --memory 4g")]),
    ("resume", &[("Let a suspended pod run again", "agent")]),
    (
        "extend",
        &[
            ("Keep a pod for at least 30 more minutes", "agent 30m"),
            ("Let it expire sooner", "--exact agent 1m"),
        ],
    ),
    ("reset", &[("Start over with fresh files, on any node", "agent")]),
    ("kill", &[("Make a server reload its configuration", "-s HUP web")]),
    ("rm", &[("Remove a pod even if it is running", "-f web")]),
    ("gc", &[("List the pods that ended over a day ago", "--older-than 1d --dry-run")]),
    (
        "ssh",
        &[
            ("Open a shell", "web"),
            ("Forward a port", "web -N -L 8080:localhost:80"),
            ("Print the block for ~/.ssh/config", "--config"),
        ],
    ),
    (
        "mcp",
        &[("Serve sandboxes that reach only PyPI", "--egress pypi.org,files.pythonhosted.org")],
    ),
    ("inspect", &[("Show a pod as JSON", "web")]),
    (
        "attach",
        &[
            ("Attach to a pod; Ctrl-P Ctrl-Q detaches from a TTY", "shell"),
            ("Follow the output of a Deployment's pod", "--no-stdin deployment/web"),
        ],
    ),
    (
        "exec",
        &[
            ("Run a command in a pod", "web -- ls /etc"),
            ("Open a shell in a ready pod of a Deployment", "-it deployment/web -- sh"),
        ],
    ),
    (
        "logs",
        &[
            ("Follow a log from its last 100 lines, with timestamps", "-ft --tail 100 web"),
            ("Print the logs of all pods of a Deployment", "--prefix deployment/web"),
        ],
    ),
    (
        "command",
        &[
            ("Start a build that survives a lost connection", "run -d --id build box -- make"),
            ("Print its output, and wait for its end", "follow box build"),
        ],
    ),
    (
        "file",
        &[
            ("Print a file", "read box:/etc/os-release"),
            ("Print changes below a directory", "watch -r box:/src"),
        ],
    ),
    (
        "cp",
        &[
            ("Copy a file from a pod", "web:/var/log/app.log ."),
            ("Copy a directory into a pod", "./site web:/srv"),
            ("List a directory as a tar archive", "web:/etc - | tar t"),
        ],
    ),
    ("ui", &[("Serve the console without opening a browser", "--no-open")]),
    (
        "serve",
        &[
            (
                "Serve on 127.0.0.1:9090, and print the variables that the SDKs read",
                "--e2b-image python:3.12",
            ),
            (
                "Run each sandbox as a microVM, and create BoxRun's socket",
                "--class microvm --socket",
            ),
        ],
    ),
    (
        "url",
        &[
            ("Print a link to port 8080 of a pod, valid for an hour", "web 8080"),
            ("Share a Service's port for a week", "service/web 80 --expires 7d"),
        ],
    ),
    (
        "port-forward",
        &[
            ("Forward local port 8080 to port 80 of a pod", "web 8080:80"),
            ("Forward to a Service's port", "service/web 8080:80"),
            ("Forward a free local port to a Deployment", "deployment/db :5432"),
            ("Let the pods of a job call local port 8000", "--reverse -l job=train 8000"),
        ],
    ),
    (
        "wait",
        &[
            ("Wait for a pod to exit, and print its exit code", "migration"),
            ("Wait for a Job to complete", "job/report --for=condition=Complete --timeout 10m"),
            ("Wait until the pods with a label are deleted", "pods -l app=web --for=delete"),
        ],
    ),
    (
        "apply",
        &[
            ("Apply a manifest", "-f app.yaml"),
            ("Apply a directory and its subdirectories", "-R -f manifests/"),
        ],
    ),
    (
        "create",
        &[
            ("Create a Deployment", "deployment web --image nginx --replicas 3"),
            (
                "Keep five sandboxes ready",
                "pool agents --image debian --size 5 -- sleep 2147483647",
            ),
            ("Create a Job", "job report --image debian -- date"),
            ("Create a ConfigMap", "configmap settings --from-literal LOG_LEVEL=debug"),
            ("Create a namespace", "namespace shop"),
            ("Create the objects in a manifest", "-f app.yaml"),
        ],
    ),
    (
        "get",
        &[
            ("List pods in all namespaces, with more columns", "pods -A -o wide"),
            ("Show a Deployment as YAML", "deployment web -o yaml"),
            ("Print one field", "pod web -o 'jsonpath={.status.podIP}'"),
        ],
    ),
    ("describe", &[("Show a pod with its events", "pod web")]),
    ("edit", &[("Edit a Deployment", "deployment/web")]),
    ("patch", &[("Pause a Deployment", "deployment web -p '{\"spec\":{\"paused\":true}}'")]),
    ("replace", &[("Replace the objects in a manifest", "-f app.yaml")]),
    (
        "delete",
        &[
            ("Delete a pod", "pod web"),
            ("Delete the pods with a label", "pods -l app=web"),
            ("Delete the objects in a manifest", "-f app.yaml"),
        ],
    ),
    ("label", &[("Add one label and remove another", "node node-1 disk=ssd legacy-")]),
    ("annotate", &[("Set an annotation", "deployment web owner=shop --overwrite")]),
    ("diff", &[("Show what applying a manifest would change", "-f app.yaml")]),
    ("watch", &[("Watch the pods with a label", "pods -l app=web")]),
    (
        "rollout",
        &[
            ("Wait for a rollout to complete", "status deployment/web"),
            ("List the revisions", "history deployment/web"),
            ("Restart all pods", "restart deployment/web"),
            ("Roll back to the previous revision", "undo deployment/web"),
        ],
    ),
    ("scale", &[("Scale a Deployment", "deployment/web --replicas 5")]),
    (
        "autoscale",
        &[("Keep the pods at 70% of their CPU requests", "deployment/web --max 10 --cpu 70%")],
    ),
    (
        "expose",
        &[(
            "Create a Service on port 80 for port 8080 of the pods",
            "deployment web --port 80 --target-port 8080",
        )],
    ),
    (
        "set",
        &[
            ("Roll out a new image", "image deployment/web main=nginx:1.27"),
            ("Set an environment variable", "env deployment/web LOG_LEVEL=debug"),
        ],
    ),
    ("events", &[("Watch the events of a pod", "--for pod/web -w")]),
    (
        "top",
        &[
            ("Show the usage of all pods", "pods -A"),
            ("Show the last ten minutes of a pod", "pods web --since 10m"),
        ],
    ),
    (
        "usage",
        &[
            ("Show the last day of this namespace", "--since 24h"),
            ("Export a month for billing", "-A --since 2026-03-01 --until 2026-04-01 -o csv"),
        ],
    ),
    (
        "df",
        &[("Show what this namespace stores", ""), ("Show everything on a node", "--node node-1")],
    ),
    ("history", &[("List the sandboxes of a run", "-l run=42"), ("Show why one ended", "web")]),
    ("queue", &[("Show what every namespace is waiting for", "-A")]),
    ("why", &[("Explain why a pod is pending", "web")]),
    ("explain", &[("Show the fields of a container", "pod.spec.containers")]),
    (
        "build",
        &[
            ("Build the Dockerfile in this directory", "-t app ."),
            ("Build one stage, with a secret", "-t app --target test --secret id=npm,src=.npmrc ."),
            ("Build and push", "-t registry.example/team/app:1 --push ."),
        ],
    ),
    (
        "image",
        &[
            ("Import an image from an archive", "import app.tar"),
            ("Pull an image on all nodes", "pull debian:12"),
            ("Index a list of images for lazy loading", "prepare -f images.txt"),
        ],
    ),
    (
        "volume",
        &[
            ("Take a snapshot of a claim", "snapshot data before-upgrade"),
            ("Restore it into a new claim", "restore --snapshot before-upgrade --claim old-data"),
            ("List the volumes of deleted claims", "ls -A"),
            ("Restore the volume of a deleted claim", "restore data-db-0"),
        ],
    ),
    ("cordon", &[("Keep new pods off a node", "node-1")]),
    ("uncordon", &[("Return a node to service", "node-1")]),
    (
        "drain",
        &[
            ("Drain a node for maintenance", "node-1 --ignore-daemonsets"),
            ("Save what is possible after a spot notice", "node-1 --deadline 2m"),
        ],
    ),
    (
        "taint",
        &[
            ("Reserve a node for pods with a toleration", "node-1 gpu=true:NoSchedule"),
            ("Remove the taint", "node-1 gpu-"),
        ],
    ),
    ("dev", &[("Start a cluster in the background", "up --detach"), ("Stop it", "down")]),
    (
        "context",
        &[
            (
                "Add a context",
                "set prod --server boss.example.com:7400 --ca ca.crt --token-file my.token",
            ),
            ("Switch to it", "use prod"),
        ],
    ),
    (
        "doctor",
        &[
            ("Check this machine and the cluster", ""),
            ("Check whether this machine can become a node", "machine"),
            ("Check the cluster from a script", "cluster -o json"),
        ],
    ),
    (
        "cluster",
        &[
            ("Make this machine a single-node cluster, as root", "up"),
            ("Join this machine to a cluster, as root", "up --token-file join.token"),
            ("Show the status of the servers", "status"),
            ("Back up the registry", "snapshot save backup.snap"),
        ],
    ),
    (
        "secret",
        &[
            ("Create a Secret from a file", "create db --from-file password=./password.txt"),
            ("Replace its value", "create db --replace --from-stdin password"),
        ],
    ),
    ("token", &[("Create a join token for three nodes", "create --node --uses 3")]),
    (
        "auth",
        &[
            ("Check a permission", "can-i create deployments"),
            ("List your permissions", "can-i --list"),
        ],
    ),
    ("txn", &[("Run the transaction in a file", "-f txn.yaml")]),
    ("lock", &[("Run a script on only one machine at a time", "nightly -- ./report.sh")]),
    (
        "node",
        &[
            ("Join this machine as a node", "join node-2 --token-file node.token --dir /etc/boss"),
            (
                "Add and remove the machines of a node group",
                "autoscale workers --hook ./cloud-hook",
            ),
        ],
    ),
    (
        "certs",
        &[
            ("Show when certificates expire", "status"),
            ("Revoke the certificates of a node", "revoke --node node-1"),
            ("Start a CA rotation", "rotate-ca begin --dir prod"),
        ],
    ),
    (
        "profile",
        &[
            ("Sample the leader's CPU usage for 30 seconds", "cpu"),
            ("Find what an agent allocates and keeps", "heap --node node-1 --seconds 600"),
        ],
    ),
    (
        "audit",
        &[
            ("Follow the audit log", "tail --follow"),
            ("Find a user's denied requests", "search --user alice --refused"),
            ("Check the log for tampering", "verify"),
        ],
    ),
    ("policy", &[("Test a policy against a pod", "test -f policy.yaml -f pod.yaml")]),
    (
        "login",
        &[
            ("Log in through the identity provider, for eight hours", "--lifetime 8h"),
            ("Log in with a token", "--token-file my.token"),
        ],
    ),
    ("whoami", &[("Show your user and groups as JSON", "-o json")]),
    ("bench", &[("Measure writes from 64 clients", "put --clients 64 --duration 10s")]),
    ("verify", &[("Check consistency for a minute, at a low rate", "--duration 60s --rate 50")]),
    ("completion", &[("Print the completion script for Bash", "bash")]),
];
