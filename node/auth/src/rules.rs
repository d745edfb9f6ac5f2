//! The access rules in force on this node: first the cluster's rules, then the node's files and
//! HTTP services. The built-in database comes before them all, unless the configuration places it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use anyhow::Context as _;
use arc_swap::ArcSwap;
use parking_lot::Mutex;
use spanmq_access::{Acl, Permission, RuleOwner};
use spanmq_api::ports::{AuthorizationSettings, RuleFileView, RuleSourceInfo, RulesView};
use spanmq_api::{ClusterRules, RuleDatabase};
use spanmq_config::{AclSourceType, Config, ConnectionCache, DenyAction};
use spanmq_mqtt::mountpoint;
use spanmq_raft::RaftNode;
use spanmq_state::{AccessKind, Revision, State};

use super::database::Database;
use super::link_access::LinkLogin;
use super::link_limits::LinkLimits;
use super::services::{Service, Settings, Stats};
use super::views;

/// The rules that apply with `--dev` if none are configured. They allow linking two clusters on one
/// machine: local clients whose client ID has the format of a link (W-4) may use the link
/// topics. For all others, `$LINK/#` stays closed (D-5). Local clients may also subscribe to
/// `$SYS`, and another broker's bridge may publish its connection state there.
const DEV_RULES: &str = "\
{allow, {'and', [{ipaddrs, [\"127.0.0.0/8\", \"::1\"]},
                 {clientid, {re, \":(routesync|routesync-ps|msg|probe):[0-9a-f]{8}(:[0-9a-f]+)?$\"}}]},
 all, [\"$LINK/cluster/#\"]}.
{allow, {ipaddrs, [\"127.0.0.0/8\", \"::1\"]}, subscribe, [\"$SYS/#\"]}.
{allow, {ipaddrs, [\"127.0.0.0/8\", \"::1\"]}, publish, [\"$SYS/broker/connection/#\"]}.
";

/// The access rules in force, and the sources that they are built from.
pub(crate) struct Rules {
    /// The inputs of the rules. Locked during an update, so that concurrent updates do not
    /// overwrite each other.
    parts: Mutex<Parts>,
    pub(crate) in_force: ArcSwap<InForce>,
    /// The settings from which `parts` were last read.
    config: ArcSwap<spanmq_config::AuthorizationConfig>,
    /// Incremented after each change of the rules.
    revision: AtomicU64,
    /// This flag and the next are read for each packet or delivery, so they are kept outside
    /// `in_force` for cheap access.
    has_services: AtomicBool,
    checks_on_delivery: AtomicBool,
    pub(crate) stats: Arc<Stats>,
}

/// An entry of `authorization.sources`.
#[derive(Clone)]
pub(crate) enum Source {
    Rules(Arc<Acl>),
    Http(Arc<Service>),
    Database,
}

struct Parts {
    sources: Vec<Source>,
    cache: ConnectionCache,
    files: Vec<RuleFileView>,
    of_cluster: Option<(ClusterRules, Acl)>,
    /// `authorization.no_match` is `allow`.
    otherwise_allow: bool,
    includes_mountpoint: bool,
    dev: bool,
    /// The `max_rules` of the built-in database, or `None` if that is turned off.
    max_rules: Option<u32>,
    /// The revision of the links from which the logins in force were read.
    links_revision: Revision,
}

#[derive(Clone)]
pub(crate) struct InForce {
    /// The authorization sources in the order in which they are checked, up to and including the
    /// last one that is an HTTP service or the database. `acl` stands for the rest.
    pub(crate) leading: Vec<Source>,
    pub(crate) database: Database,
    /// Incremented after each change of anything but `database`.
    pub(crate) generation: u64,
    /// The cluster's rules and the rule files combined, with `no_match` as the fallback.
    pub(crate) acl: Arc<Acl>,
    /// If the cluster's rules are a copy: `leading` and `acl` as they would be without them.
    pub(crate) without_copy: Option<(Vec<Source>, Arc<Acl>)>,
    pub(crate) link_logins: Arc<[LinkLogin]>,
    pub(crate) link_limits: Arc<LinkLimits>,
    pub(crate) cache: ConnectionCache,
    includes_mountpoint: bool,
    view: RulesView,
}

impl InForce {
    /// Whether the cluster's rules or any rule set were copied from another region.
    #[inline]
    pub(crate) fn has_copies(&self) -> bool {
        self.without_copy.is_some() || self.database.has_copies()
    }

    /// Returns the topic to match against the rules: without the principal's mountpoint, unless
    /// `include_mountpoint` is set.
    pub(crate) fn seen<'a>(&self, principal: &str, topic: &'a str) -> &'a str {
        match mountpoint::split(principal).1 {
            prefix if prefix.is_empty() || self.includes_mountpoint => topic,
            prefix => mountpoint::unmounted(prefix, topic),
        }
    }
}

impl Rules {
    /// Loads the rules from the files that `config` names.
    ///
    /// # Errors
    /// A source is invalid; the error names the file, the line and the problem.
    pub(crate) fn load(config: &Config) -> anyhow::Result<Self> {
        let parts = Parts {
            sources: Vec::new(),
            cache: ConnectionCache::default(),
            files: Vec::new(),
            of_cluster: None,
            otherwise_allow: false,
            includes_mountpoint: false,
            dev: config.dev,
            max_rules: None,
            links_revision: 0,
        };
        let rules = Self {
            in_force: ArcSwap::from_pointee(parts.combined(None)),
            parts: Mutex::new(parts),
            config: ArcSwap::default(),
            revision: AtomicU64::new(0),
            has_services: false.into(),
            checks_on_delivery: false.into(),
            stats: Arc::default(),
        };
        rules.reload(config)?;
        Ok(rules)
    }

    /// Reads the rule files again. Returns the number of rules, or `None` if no rule has changed.
    ///
    /// # Errors
    /// Same as [`Rules::load`]. The previous rules stay in effect.
    pub(crate) fn reload(&self, config: &Config) -> anyhow::Result<Option<usize>> {
        let mut parts = self.parts.lock();
        let (sources, files) = read_sources(config, &self.stats)?;
        let texts = |files: &[RuleFileView]| Vec::from_iter(files.iter().map(|it| it.text.clone()));
        let has_changed = **self.config.load() != config.authorization
            || parts.otherwise_allow != is_allowed_otherwise(config)
            || texts(&parts.files) != texts(&files);
        (parts.sources, parts.files) = (sources, files);
        self.config.store(Arc::new(config.authorization.clone()));
        parts.cache = config.authorization.cache.clone();
        self.checks_on_delivery.store(config.authorization.check_on_delivery, Ordering::Release);
        parts.includes_mountpoint = config.authorization.include_mountpoint;
        parts.otherwise_allow = is_allowed_otherwise(config);
        parts.max_rules = max_rules(config);
        let combined = Arc::new(parts.combined(Some(&self.in_force.load_full())));
        self.put_in_force(combined.clone());
        Ok(has_changed.then(|| combined.acl.rule_count()))
    }

    /// Applies the cluster's replicated rules. Returns whether they have changed.
    pub(crate) fn follow(&self, rules: Option<ClusterRules>) -> bool {
        let mut parts = self.parts.lock();
        if parts.of_cluster.as_ref().map(|(before, _)| before.revision)
            == rules.as_ref().map(|rules| rules.revision)
        {
            return false;
        }
        parts.of_cluster = rules.map(|rules| {
            // Deny everything if the cluster's rules do not parse. They were validated before they
            // were stored, so this can happen only if another SpanMQ version stored them.
            let acl = Acl::parse(ClusterRules::FILE, &rules.text).unwrap_or_else(|error| {
                let error = &error as &dyn std::error::Error;
                tracing::error!(
                    error,
                    "the cluster's rules cannot be read here; everything is denied"
                );
                deny_all()
            });
            (rules, acl)
        });
        let combined = parts.combined(Some(&self.in_force.load_full()));
        self.put_in_force(Arc::new(combined));
        true
    }

    /// Reads the logins of the links again. Returns whether that may change a decision.
    pub(crate) fn follow_links(&self, raft: &RaftNode) -> bool {
        let mut parts = self.parts.lock();
        let revision = links_revision(&raft.state());
        if std::mem::replace(&mut parts.links_revision, revision) == revision {
            return false;
        }
        let state = State::clone(&raft.state());
        self.set_link_logins(LinkLogin::all(&state)) | self.set_link_limits(LinkLimits::of(&state))
    }

    /// The caller holds the lock of `parts`.
    fn set_link_limits(&self, limits: LinkLimits) -> bool {
        let mut next = InForce::clone(&self.in_force.load());
        if *next.link_limits == limits {
            return false;
        }
        (next.link_limits, next.generation) = (limits.into(), next.generation + 1);
        self.put_in_force(Arc::new(next));
        true
    }

    /// The caller holds the lock of `parts`.
    fn set_link_logins(&self, logins: Vec<LinkLogin>) -> bool {
        let mut next = InForce::clone(&self.in_force.load());
        if *next.link_logins == logins {
            return false;
        }
        let has_copies = next.has_copies();
        next.link_logins = logins.into();
        next.generation += u64::from(has_copies);
        self.put_in_force(Arc::new(next));
        has_copies
    }

    /// Reloads the named rule sets from the replicated state, or all if `names` is `None`. Returns
    /// the names of those that have changed. May block.
    pub(crate) fn update_database(
        &self,
        raft: &RaftNode,
        names: Option<Vec<Arc<str>>>,
    ) -> Vec<Arc<str>> {
        let _updating = self.parts.lock();
        let mut next = InForce::clone(&self.in_force.load());
        // Work on a clone, so that a long comparison does not block the replicated state.
        let stored = raft.state().access().clone();
        let mut names = names.unwrap_or_else(|| next.database.names_with(&stored));
        names.retain(|name| {
            let record = stored.get(AccessKind::Acl, name).cloned();
            RuleOwner::parse(name).is_some_and(|owner| next.database.set(owner, record))
        });
        if !names.is_empty() {
            self.put_in_force(Arc::new(next));
        }
        names
    }

    /// Clears the caches of the HTTP sources. The new generation outdates those of the connections.
    pub(crate) fn clear_cache(&self) {
        let parts = self.parts.lock();
        for source in &parts.sources {
            if let Source::Http(service) = source {
                service.clear_cache();
            }
        }
        let mut next = InForce::clone(&self.in_force.load());
        next.generation += 1;
        self.put_in_force(Arc::new(next));
    }

    /// The sources and the settings as REST shows them.
    pub(crate) fn setup(
        &self,
        deny_action: DenyAction,
    ) -> (Vec<RuleSourceInfo>, AuthorizationSettings) {
        let (rules, config) = (self.in_force.load(), self.config.load());
        let of_cluster = rules.view.cluster_revision.map(|_| ClusterRules::FILE);
        let settings = views::settings(&config, rules.view.no_match, deny_action);
        (views::sources(&config, of_cluster), settings)
    }

    /// Activates `rules`. The revision is incremented last, so that decisions cached under the old
    /// revision are evaluated again.
    fn put_in_force(&self, rules: Arc<InForce>) {
        let has_services = rules.leading.iter().any(|source| matches!(source, Source::Http(_)));
        self.has_services.store(has_services, Ordering::Release);
        self.in_force.store(rules);
        self.revision.fetch_add(1, Ordering::Release);
    }

    pub(crate) fn revision(&self) -> u64 {
        self.revision.load(Ordering::Acquire)
    }

    pub(crate) fn has_services(&self) -> bool {
        self.has_services.load(Ordering::Acquire)
    }

    pub(crate) fn checks_on_delivery(&self) -> bool {
        self.checks_on_delivery.load(Ordering::Acquire)
    }

    pub(crate) fn view(&self) -> RulesView {
        let rules = self.in_force.load();
        let mut view = rules.view.clone();
        view.database.iter_mut().for_each(|database| database.rule_sets = rules.database.len());
        view
    }
}

fn links_revision(state: &State) -> Revision {
    state.links().list().map(|link| link.revision).fold(state.links().revision(), Revision::max)
}

fn dev_rules() -> Acl {
    // The fallback is never used: a test checks that the built-in `--dev` rules parse.
    Acl::parse("--dev", DEV_RULES).unwrap_or_else(|_| Acl::without_rules(Permission::Allow))
}

/// Returns an ACL that denies everything, used when the stored rules cannot be parsed (A3).
fn deny_all() -> Acl {
    let rule = "{deny, all}.";
    Acl::parse(ClusterRules::FILE, rule).unwrap_or_else(|_| Acl::without_rules(Permission::Deny))
}

impl Parts {
    /// Combines all rule sources into the rules in force.
    fn combined(&self, former: Option<&InForce>) -> InForce {
        let is_copy = self.of_cluster.as_ref().is_some_and(|(rules, _)| rules.is_copy);
        let local = is_copy.then(|| self.combined_with(None, former));
        InForce {
            without_copy: local.map(|it| (it.leading, it.acl)),
            ..self.combined_with(self.of_cluster.as_ref(), former)
        }
    }

    /// Combines the node's rule sources with `of_cluster`. With `--dev` and no configured rules,
    /// everything is allowed except the reserved topics (D-5); local links may still use `$LINK/`.
    fn combined_with(
        &self,
        of_cluster: Option<&(ClusterRules, Acl)>,
        former: Option<&InForce>,
    ) -> InForce {
        let first = of_cluster.map(|(_, acl)| Source::Rules(Arc::new(acl.clone())));
        let mut sources: Vec<Source> = first.into_iter().chain(self.sources.clone()).collect();
        let is_dev = self.dev && sources.is_empty();
        let (database, unreachable) = self.place_database(&mut sources);
        let local = sources.iter().filter_map(|source| match source {
            Source::Rules(acl) => Some(Acl::clone(acl)),
            Source::Http(_) | Source::Database => None,
        });
        let acl = local.reduce(|mut all, more| {
            all.append(more);
            all
        });
        let last = sources.iter().rposition(|source| !matches!(source, Source::Rules(_)));
        sources.truncate(last.map_or(0, |index| index + 1));
        // `--dev` allows requests that match no rule only if no rules are configured at all.
        let allow = self.otherwise_allow || is_dev;
        let no_match = if allow { Permission::Allow } else { Permission::Deny };
        let (acl, of_dev) = match acl {
            Some(acl) => (acl.with_no_match(no_match), None),
            None if is_dev => {
                let file = RuleFileView { file: "--dev".to_owned(), text: DEV_RULES.into() };
                (dev_rules().with_no_match(no_match), Some(file))
            }
            None => (Acl::without_rules(no_match), None),
        };
        let of_cluster = of_cluster.map(|(rules, _)| rules);
        let first = of_cluster.map(|rules| RuleFileView {
            file: ClusterRules::FILE.to_owned(),
            text: rules.text.clone(),
        });
        let view = RulesView {
            no_match: if allow { "allow" } else { "deny" },
            cluster_revision: of_cluster.map(|rules| rules.revision),
            files: first.into_iter().chain(self.files.iter().cloned()).chain(of_dev).collect(),
            database,
            warnings: acl.warnings().into_iter().chain(unreachable).collect(),
        };
        InForce {
            includes_mountpoint: self.includes_mountpoint,
            leading: sources,
            database: former.map(|it| it.database.clone()).unwrap_or_default(),
            generation: former.map_or(0, |it| it.generation + 1),
            acl: Arc::new(acl),
            without_copy: None,
            link_logins: former.map(|it| it.link_logins.clone()).unwrap_or_default(),
            link_limits: former.map(|it| it.link_limits.clone()).unwrap_or_default(),
            cache: self.cache.clone(),
            view,
        }
    }

    /// Puts the database first, unless it is listed or turned off. Returns its description, and a
    /// warning if no request can reach it.
    fn place_database(&self, sources: &mut Vec<Source>) -> (Option<RuleDatabase>, Option<String>) {
        let Some(max_rules) = self.max_rules else { return (None, None) };
        let listed = sources.iter().position(|source| matches!(source, Source::Database));
        if listed.is_none() {
            sources.insert(0, Source::Database);
        }
        let mut ahead = sources[..listed.unwrap_or(0)].iter().filter_map(|source| match source {
            Source::Rules(acl) => Some(acl),
            Source::Http(_) | Source::Database => None,
        });
        let database = RuleDatabase { position: ahead.clone().count(), rule_sets: 0, max_rules };
        let warning = ahead.find_map(|acl| acl.catch_all()).map(|place| {
            format!(
                "{place}: this rule matches everything, so the source built_in_database is never \
                 reached; remove the rule and set authorization.no_match"
            )
        });
        (Some(database), warning)
    }
}

fn max_rules(config: &Config) -> Option<u32> {
    let listed =
        config.authorization.sources.iter().filter(|it| it.kind == AclSourceType::BuiltInDatabase);
    let source = listed.max_by_key(|source| source.enable).cloned().unwrap_or_default();
    source.enable.then_some(source.max_rules)
}

fn is_allowed_otherwise(config: &Config) -> bool {
    config.authorization.no_match == spanmq_config::NoMatch::Allow
}

fn read_sources(
    config: &Config,
    stats: &Arc<Stats>,
) -> anyhow::Result<(Vec<Source>, Vec<RuleFileView>)> {
    let (mut sources, mut files) = (Vec::new(), Vec::new());
    for (number, source) in
        (1..).zip(&config.authorization.sources).filter(|(_, source)| source.enable)
    {
        if source.kind == AclSourceType::Http {
            let service =
                Settings::authorization(source, &config.authorization.node_cache).build(stats);
            sources.push(Source::Http(service.with_context(|| format!("entry {number}"))?));
        } else if source.kind == AclSourceType::BuiltInDatabase {
            sources.push(Source::Database);
        } else if let Some(path) = &source.path {
            let file = path.display().to_string();
            let text = spanmq_text::read(path).map_err(|error| {
                anyhow::anyhow!("{file}: the rule file cannot be read: {error}")
            })?;
            sources.push(Source::Rules(Arc::new(Acl::parse(&file, &text)?)));
            files.push(RuleFileView { file, text: text.into() });
        }
    }
    Ok((sources, files))
}

#[cfg(test)]
mod copy_tests;

#[cfg(test)]
mod tests {
    use spanmq_access::{Action, ClientInfo};

    use super::*;

    fn client(id: &str, ip: &str) -> ClientInfo {
        ClientInfo {
            client_id: id.into(),
            username: None,
            peer_ip: ip.parse().unwrap(),
            cert_common_name: None,
            client_attrs: std::collections::BTreeMap::new(),
            listener: "tcp:default".into(),
            zone: "default".into(),
            is_superuser: false,
        }
    }

    // Rules A-6 and D-5: `--dev` opens the `$LINK` topics only to links from this machine.
    #[test]
    fn dev_rules_allow_link_topics_only_for_local_link_clients() {
        let acl = Acl::parse("--dev", DEV_RULES).unwrap().with_no_match(Permission::Allow);
        let may = |id: &str, ip: &str, topic: &str| {
            let publish = Action::Publish { qos: 1, retain: false };
            acl.check(&client(id, ip), publish, topic).is_allowed()
        };
        let route = "$LINK/cluster/route/us-east";
        for id in ["us:routesync:2bd61c44", "us:msg:2bd61c44:12", "us:probe:2bd61c44:00ff00ff"] {
            assert!(may(id, "127.0.0.1", route), "{id}");
            assert!(may(id, "::1", route), "{id}");
            assert!(!may(id, "192.0.2.1", route), "{id}");
            assert!(!may(id, "127.0.0.1", "$SYS/x"), "{id}");
        }
        assert!(!may("mqttx_12345678", "127.0.0.1", route));
        assert!(may("mqttx_12345678", "127.0.0.1", "any/topic"));
        assert!(may("site7.gateway", "127.0.0.1", "$SYS/broker/connection/site7.gateway/state"));
    }

    #[test]
    fn dev_rules_allow_sys_subscriptions_only_for_local_clients() {
        let acl = Acl::parse("--dev", DEV_RULES).unwrap().with_no_match(Permission::Allow);
        let may = |ip: &str, filter: &str| {
            let subscribe = Action::Subscribe { qos: 1 };
            acl.check(&client("mqttx_12345678", ip), subscribe, filter).is_allowed()
        };
        assert!(may("127.0.0.1", "$SYS/#") && may("::1", "$SYS/brokers/+/links/#"));
        assert!(!may("192.0.2.1", "$SYS/#") && !may("127.0.0.1", "$LINK/#"));
        assert!(may("192.0.2.1", "#"));
    }
}
