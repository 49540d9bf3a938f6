//! The words in the fields of containers, their volumes and their DNS. An empty field means the default.

use super::words;

words! {
    /// Which name servers a pod uses.
    DnsPolicy, "DNS policy" {
        /// The cluster's, unless the pod has the host's network. The default.
        ClusterFirst = "ClusterFirst",
        /// The cluster's, also with the host's network.
        ClusterFirstWithHostNet = "ClusterFirstWithHostNet",
        /// The node's.
        Default = "Default",
        /// Only those in `spec.dnsConfig`.
        None = "None",
    }
}

words! {
    /// When an image is pulled.
    ImagePullPolicy, "pull policy" {
        /// At every start.
        Always = "Always",
        /// When the node does not have it.
        IfNotPresent = "IfNotPresent",
        /// Never.
        Never = "Never",
    }
}

words! {
    /// Where the termination message comes from.
    TerminationMessagePolicy, "termination message policy" {
        /// From the file. The default.
        File = "File",
        /// From the end of the log, if the container failed and the file is empty.
        FallbackToLogsOnError = "FallbackToLogsOnError",
    }
}

words! {
    /// The restart policy of an init container.
    InitRestartPolicy, "restart policy of an init container" {
        /// It is a sidecar.
        Always = "Always",
    }
}

words! {
    /// The protocol of a port.
    Protocol, "protocol" {
        /// TCP. The default.
        Tcp = "TCP",
        /// UDP.
        Udp = "UDP",
        /// SCTP, which nodes do not publish.
        Sctp = "SCTP",
    }
}

words! {
    /// The scheme of an HTTP probe or hook.
    Scheme, "scheme" {
        /// Without TLS. The default.
        Http = "HTTP",
        /// With TLS.
        Https = "HTTPS",
    }
}

words! {
    /// Which mounts below a volume pass between host and container.
    MountPropagation, "mount propagation" {
        /// None. The default.
        None = "None",
        /// The host's.
        HostToContainer = "HostToContainer",
        /// Those of both.
        Bidirectional = "Bidirectional",
    }
}

words! {
    /// What holds an `emptyDir`, if not the disk.
    StorageMedium, "storage medium" {
        /// A tmpfs.
        Memory = "Memory",
    }
}

words! {
    /// What must be at a `hostPath`.
    HostPathType, "host path type" {
        /// A directory, created if it is missing.
        DirectoryOrCreate = "DirectoryOrCreate",
        /// A directory.
        Directory = "Directory",
        /// A file, created if it is missing.
        FileOrCreate = "FileOrCreate",
        /// A file.
        File = "File",
        /// A Unix socket.
        Socket = "Socket",
        /// A character device.
        CharDevice = "CharDevice",
        /// A block device.
        BlockDevice = "BlockDevice",
    }
}

words! {
    /// When the files of a volume are given to `fsGroup`.
    FsGroupChangePolicy, "fsGroup change policy" {
        /// At every start. The default.
        Always = "Always",
        /// When the root of the volume has another group.
        OnRootMismatch = "OnRootMismatch",
    }
}

words! {
    /// How `/proc` is mounted.
    ProcMount, "proc mount type" {
        /// With masked paths. The default.
        Default = "Default",
        /// Without them.
        Unmasked = "Unmasked",
    }
}

words! {
    /// Which seccomp or AppArmor profile applies.
    ProfileType, "profile type" {
        /// The provider's.
        RuntimeDefault = "RuntimeDefault",
        /// One on the node.
        Localhost = "Localhost",
        /// None.
        Unconfined = "Unconfined",
    }
}
