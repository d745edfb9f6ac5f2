//! The table of all alarms. Code that raises an alarm takes its name from here, and
//! `docs/alarms.md` is generated from it.

/// Declares the alarms: `Variant = "name" [per "SUBJECT"] { meaning, remedy }`.
macro_rules! alarm_kinds {
    ($($kind:ident = $name:literal $(per $subject:literal)? {
        meaning: $meaning:literal,
        remedy: $remedy:literal,
    })*) => {
        /// A kind of alarm that a node can raise.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum AlarmKind {
            $(#[doc = $meaning] $kind,)*
        }

        impl AlarmKind {
            /// Every kind, in the order of the manual.
            pub const ALL: &[Self] = &[$(Self::$kind),*];

            /// The name in the API and the log.
            pub const fn name(self) -> &'static str {
                match self { $(Self::$kind => $name,)* }
            }

            /// The placeholder that the manual shows for the link or site in the alarm's name, if
            /// any.
            pub fn subject(self) -> Option<&'static str> {
                match self { $(Self::$kind => None$(.or(Some($subject)))?,)* }
            }

            /// The condition that raises the alarm, as Markdown.
            pub const fn meaning(self) -> &'static str {
                match self { $(Self::$kind => $meaning,)* }
            }

            /// What an operator should do, as Markdown.
            pub const fn remedy(self) -> &'static str {
                match self { $(Self::$kind => $remedy,)* }
            }
        }
    };
}

impl AlarmKind {
    /// The name of the alarm about one link or site, such as `cluster_link:eu-west`.
    pub fn name_for(self, subject: &str) -> String {
        format!("{}:{subject}", self.name())
    }
}

alarm_kinds! {
    MemberUnreachable = "member_unreachable" {
        meaning: "The leader has not reached this member on its cluster port for 10 s.",
        remedy: "Start the member, fix its network, or replace it.",
    }
    MemberPathBroken = "member_path_broken" {
        meaning: "The node cannot connect to another member, and reaches it through a third one. \
            The alarm names all three, and clears when the direct path is in use again.",
        remedy: "Fix the network or firewall between the two. Until then, do not stop the third \
            member, unless another one also reaches both.",
    }
    NodeCutOff = "node_cut_off" {
        meaning: "The node has had no lease for 3 s, and cannot rule out that a majority runs without \
            it. By default it acknowledges no QoS 1 or 2 message, and disconnects its clients after \
            `cluster.lost_after`. The alarm says what it does now.",
        remedy: "Repair the network, or start the other members. If the node reaches them, check its \
            disk and its load.",
    }
    QuorumLost = "quorum_lost" {
        meaning: "The node has had no quorum for 3 s, and no majority can be running without it: too \
            many voters refuse connections or have no leader, or there are only two. It refuses new \
            clients and changes, and by default serves its connected clients.",
        remedy: "Start the missing members. If they do run, repair the network or the firewall.",
    }
    NodeSlow = "node_slow" {
        meaning: "The node is much slower than a majority, and has stepped aside: it has given up its \
            homes, MQTT links and leadership. It also fails `/readyz` and serves no clients, unless it \
            has the only copy of some sessions. The alarm says what is slow.",
        remedy: "Fix its disk, CPU limit or firewall. The node returns by itself when its probes pass.",
    }
    ClusterOverloaded = "cluster_overloaded" {
        meaning: "The node is slow, and moving its work would not help: too few other members are \
            healthy, or the slowness came with work that another node gave up. It stays ready. The \
            alarm says what is slow.",
        remedy: "Give the nodes more CPU or faster disks, add nodes, or limit the busiest clients. \
            `spanmq clients top` finds them.",
    }
    SessionCopiesMissing = "session_copies_missing" {
        meaning: "The node's sessions have had fewer copies than `session.copies` for 10 s.",
        remedy: "`spanmq cluster status` shows which copies are missing, and why. Restart or \
            replace the members that should hold them.",
    }
    DiskFilling = "disk_filling" {
        meaning: "The node has used three quarters of the disk space that it can get, or less than \
            twice `limits.disk_reserve_bytes` is free. The alarm names the largest queues.",
        remedy: "Bring their consumers back, end an abandoned session with `spanmq clients kick \
            ID`, or enlarge the disk.",
    }
    DiskReserveReached = "disk_reserve_reached" {
        meaning: "A message was refused, because the node's disk or those of all its mirrors are \
            close to `limits.disk_reserve_bytes`. Messages for the largest queues are refused first, \
            and clients that keep up still get theirs.",
        remedy: "As for `disk_filling`. The node accepts messages again when queues shrink.",
    }
    DiskFull = "disk_full" {
        meaning: "The data folder has less than 1 MiB free, or writes fail. The node fails \
            `/readyz`, and refuses new clients and anything that it must store. The leader also raises \
            it for a member that has no room for the snapshot that it needs to catch up. It is also \
            raised while reads of a session journal fail; the node then stays ready, and queued \
            messages wait.",
        remedy: "Free some space. The node recovers without a restart.",
    }
    MemoryHigh = "memory_high" {
        meaning: "Memory use is above `limits.memory_high_percent`. The node fails `/readyz`, \
            and refuses publishes and all clients that have no queued messages.",
        remedy: "Let the consumers fetch their queues, or end abandoned sessions. Add memory or \
            nodes, or lower `limits.session_memory_bytes`. Check that \
            `limits.memory_bytes` matches the memory that the node may use.",
    }
    ConnectionsFull = "connections_full" {
        meaning: "A connection was refused because of `limits.max_connections`, \
            `limits.pending_connections`, `limits.connections_per_address` or a listener's \
            `max_connections`.",
        remedy: "`spanmq_connections_refused_total` shows which limit. Raise it, or add nodes. \
            Behind a load balancer, use the PROXY protocol so that clients do not share an address.",
    }
    WorkerInboxFull = "worker_inbox_full" {
        meaning: "The node has more messages to route than its cores can handle.",
        remedy: "Add cores or nodes, or limit the busiest publishers with a listener's \
            `messages_rate`. `spanmq clients top` finds them.",
    }
    SessionQueueFull = "session_queue_full" {
        meaning: "Sessions are full, and lose or refuse messages. The alarm names up to ten, and \
            clears when they have room again.",
        remedy: "End an abandoned session with `spanmq clients kick ID`. For clients that will \
            catch up, add disk space or memory. If you have set `mqtt.max_mqueue_len` or \
            `limits.session_stored_*`, raise or remove them. A clean session queues more QoS 0 \
            messages only with a higher `mqtt.max_mqueue_len`.",
    }
    SessionsLeftBehind = "sessions_left_behind" {
        meaning: "The node has at least 100 sessions with similar client IDs that connected only \
            once, over an hour ago. A client probably makes up a new ID each time. The alarm names \
            the pattern, and is updated every five minutes.",
        remedy: "Give that client a fixed ID, a clean session or a short session expiry. \
            `spanmq clients kick ID` ends a session.",
    }
    SessionsEndedEarly = "sessions_ended_early" {
        meaning: "The sessions of absent clients have used up the node's memory, so it has ended \
            some before their expiry.",
        remedy: "Fix the clients that `sessions_left_behind` names, or add memory or nodes.",
    }
    PeerSessionsFull = "peer_sessions_full" {
        meaning: "The spool for an unreachable home whose sessions have no copies has reached \
            the end of the node's room, or `limits.peer_spool_bytes`. The sessions with the largest \
            backlog lose their oldest messages. The alarm clears when the spool has room again.",
        remedy: "Bring the member back. Otherwise add disk space or memory, or raise \
            `limits.peer_spool_bytes` if it is set.",
    }
    PeerQueueFull = "peer_queue_full" {
        meaning: "A message for another member was refused, because its home's queue is full.",
        remedy: "Bring the member back or remove it, or raise `limits.peer_spool_bytes`.",
    }
    BacklogEnding = "backlog_ending" {
        meaning: "The backlog of a session, spool or link will reach its end within six hours: a limit on \
            its size or age, the expiry of its session, or the end of the node's room. The alarm names \
            up to ten, each with its limit.",
        remedy: "Bring the receiver back, raise that limit, or give the node more disk or memory. End an \
            abandoned session with `spanmq clients kick ID`. See [Backlogs](backlogs.md).",
    }
    MessagesLost = "messages_lost" {
        meaning: "Within the last five minutes, a session, shared group, spool or link has given up \
            acknowledged messages. The alarm names the ten that lost most, each with its reason.",
        remedy: "The log says how many. [Backlogs](backlogs.md#lost-messages) has the remedy for each reason.",
    }
    RetainedFull = "retained_full" {
        meaning: "A retained message was refused, because it is too large or the store is full.",
        remedy: "Delete values with `spanmq retained rm TOPIC`, or raise `retainer.max_payload_size` or \
            the limits in `retainer.backend`. A message above 8 MiB is never retained. \
            Topics above 1 KiB have a share of `limits.memory_bytes`.",
    }
    ControlCharacters = "control_characters" {
        meaning: "Within the last five minutes, a client has sent a control character in a topic or \
            property. Such a message or will is refused, and such a property removed. The alarm \
            names up to ten clients.",
        remedy: "Fix the client; the log shows the topic. It often ends in a line break that was \
            read from a file or a modem.",
    }
    AuthServiceFailing = "auth_service_failing" {
        meaning: "An HTTP authentication, authorization or JWKS service was down or too slow, or \
            sent an unusable response.",
        remedy: "The log names the service and the cause. Fix the service, or raise its \
            `request_timeout` or `pool_size`.",
    }
    LoginsLenient = "logins_lenient" {
        meaning: "The cluster was upgraded from 0.5.0 or earlier, and this node still admits clients \
            as it did then: with any username or audience, or with a certificate instead of a \
            password. The alarm names the settings that are missing.",
        remedy: "Prepare the clients as `Upgrading` describes. Then set `strict_claims = true` or \
            `mqtt.peer_cert_as_login = false`, and reload. The opposite values keep the behaviour, \
            and also clear the alarm.",
    }
    CrlUnusable = "crl_unusable" {
        meaning: "A certificate revocation list is missing, unreadable, outdated, or ignored because \
            it is older than an earlier one. The last good one stays in use. The alarm names each \
            list with its address, and clears when it is usable.",
        remedy: "Make its address reachable from the node, or put the list into `crlfile`.",
    }
    DataFolderRestored = "data_folder_restored" {
        meaning: "The node started from an old copy of its data folder. It catches up from the \
            other members, but sessions without copies are back at the older state.",
        remedy: "Find out how the folder was replaced. Do not restore one member's folder into a \
            live cluster; replace the member instead.",
    }
    CertificateExpiring = "certificate_expiring" {
        meaning: "A certificate that the node presents or trusts has expired, or will within 30 days.",
        remedy: "Renew it and reload the node. `GET /certificates` and the web UI list all of them.",
    }
    SitesLockedOut = "sites_locked_out" {
        meaning: "The named sites or invited clusters have pinned a self-signed certificate that this \
            cluster lacks: it was restored from a backup from before a rotation, or a rotation was \
            finished with `--force`.",
        remedy: "Restore a later backup, or invite them again with `--replace`.",
    }
    LinkFile = "link_file" {
        meaning: "A link is paused, because it was removed from this node's configuration file while \
            another member's file may still have it. Or an edit of a link in the file was refused. The \
            alarm names each link, with those members or the reason.",
        remedy: "Remove the link from the other files and reload those nodes, or put it back. Correct \
            a refused edit, and reload the node.",
    }
    ClockSkew = "clock_skew" {
        meaning: "The node's wall clock differs from the leader's by more than 5 s. Expiry and \
            timestamps follow the leader, so they change when this node becomes the leader.",
        remedy: "Run NTP on all members. `spanmq doctor` shows the difference of each.",
    }
    PartRestarted = "part_restarted" {
        meaning: "A part of the node panicked and was restarted. This is a bug.",
        remedy: "Report it, with the log lines around `panicked`. The node needs no restart.",
    }
    LinkDown = "cluster_link" per "LINK" {
        meaning: "A connection of the link has been down for 5 s, or never lasts 3 s, an HTTP \
            or Kafka receiver has been failing for 5 s, or the link's buffer is unusable.",
        remedy: "`spanmq link show LINK` gives the cause and the fix. `spanmq link test LINK` \
            checks each step of connecting.",
    }
    LinkReplication = "cluster_link_replication" per "LINK" {
        meaning: "Route replication is refused or has been offline for 30 s, or the remote's half \
            of the link does not work.",
        remedy: "Run `spanmq link show LINK` in both clusters. Check that the remote's half exists, is \
            enabled, and admits this cluster.",
    }
    LinkBacklog = "cluster_link_backlog" per "LINK" {
        meaning: "The backlog is stalled, has not shrunk for 30 s, has messages that the remote \
            does not accept, or has used three quarters of the buffer's limit. A paused link raises \
            this alarm only for the last reason.",
        remedy: "`spanmq link show LINK` gives the cause, the measured line rate and the time to \
            drain. Send fewer topics, compress them, or use a faster line. \
            `spanmq link stuck LINK` lists the messages that are not accepted.",
    }
    LinkVolume = "cluster_link_volume" per "LINK" {
        meaning: "The link has used up the volume of its cap, and sends only exempt classes.",
        remedy: "Raise the volume, or wait for the next period, which begins at midnight UTC.",
    }
    LinkRejected = "cluster_link_rejected" per "LINK" {
        meaning: "A message from the remote was dropped within the last five minutes, because it was \
            malformed, too large or refused by this cluster.",
        remedy: "`spanmq link show LINK` gives the cause of the last one, and `inbound.rejected` \
            counts them. Fix its publisher, or raise `mqtt.max_packet_size`.",
    }
    Region = "cluster_link_region" per "LINK" {
        meaning: "The link's `region` settings have not worked for a minute although the link \
            runs, for example because its halves differ. If the source of the logins is \
            refused, both clusters raise it at once.",
        remedy: "`spanmq link show LINK` gives the cause and the fix. Until then, a device may \
            have two connections or a wrong status, or changes of logins are not copied.",
    }
    LoginsStale = "cluster_link_logins_stale" per "LINK" {
        meaning: "The logins that this cluster copies have not been compared with their source for \
            150 s. The copies keep working, but later deletions and bans are missing.",
        remedy: "`spanmq link show LINK` says why. If the source is lost, change `region.logins_from`.",
    }
    LinkApproval = "cluster_link_approval" per "LINK" {
        meaning: "This cluster is a site, and its hub asks for topics beyond the link's ceiling. That \
            direction keeps its former filters.",
        remedy: "`spanmq link approve LINK` shows the filters and asks you. If you do not agree, ask \
            the hub's operator to take the edit back.",
    }
    SiteAbsent = "cluster_link_site_absent" per "SITE" {
        meaning: "A site has not been connected for `links.site_absent_after`. Beyond 100 such \
            sites, one alarm without a site name covers the rest.",
        remedy: "Check the site's network and power. `spanmq link sites --status disconnected` \
            lists all absent sites. If sites are often offline, raise the setting or use `0s`.",
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn alarm_names_are_unique() {
        let names: BTreeSet<_> = AlarmKind::ALL.iter().map(|kind| kind.name()).collect();
        assert_eq!(names.len(), AlarmKind::ALL.len());
    }

    /// The prefix matters because, after a restart, links find their active alarms by it.
    #[test]
    fn only_names_of_link_and_site_alarms_start_with_the_link_prefix() {
        for kind in AlarmKind::ALL {
            let has_prefix = kind.name().starts_with("cluster_link");
            assert_eq!(has_prefix, kind.subject().is_some(), "{kind:?}");
        }
    }
}
