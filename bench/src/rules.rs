//! Access rules for a broker under test, written in the format of each broker.

/// Grants anonymous clients access to a topic filter. Everything without a rule is denied.
#[derive(Debug, Clone)]
pub(crate) enum Rule {
    /// The filter must contain the level `%c`, which all formats replace with the client ID.
    Publish(String),
    Subscribe(String),
}

/// The syntax of a rule file.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Format {
    Spanmq,
    /// mosquitto's `acl_file`, which FlashMQ also reads.
    Mosquitto,
}

impl Format {
    pub(crate) fn file(self, rules: &[Rule]) -> String {
        let allow =
            |action: &str, filter: &str| format!("{{allow, all, {action}, [\"{filter}\"]}}.\n");
        let line = |rule: &Rule| match (self, rule) {
            (Self::Spanmq, Rule::Publish(filter)) => allow("publish", filter),
            (Self::Spanmq, Rule::Subscribe(filter)) => allow("subscribe", filter),
            (Self::Mosquitto, Rule::Publish(filter)) => format!("pattern write {filter}\n"),
            (Self::Mosquitto, Rule::Subscribe(filter)) => format!("topic read {filter}\n"),
        };
        rules.iter().map(line).collect()
    }
}
