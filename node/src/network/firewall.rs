//! Finds nftables chains of other programs that drop packets of pods, and the command that lets them through. A drop in any table
//! is final, so the agent's own rules cannot overrule one. It follows a typical first packet through the chains; a rule with a
//! condition that it does not know counts as not matching, unless it returns. Pure, except for [`look`].

use std::{collections::BTreeSet, net::Ipv4Addr};

use boss_proto::prefix::Prefix;
use serde_json::{Value, json};

use super::{Range, host, overlay};

/// The kernel's limit for nested jumps.
const DEPTH_MAX: usize = 16;
/// So many chains are named.
const NAMED_MAX: usize = 6;

/// What the packets are made from.
pub(super) struct Node {
    /// With which the names of its links begin.
    pub(super) name: String,
    pub(super) uplink: String,
    pub(super) range: Range,
    pub(super) dns_port: u16,
    /// The machine of another node.
    pub(super) peer: Option<Ipv4Addr>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Traffic {
    Forwarded,
    Dns,
    Overlay,
}

struct Packet<'a> {
    traffic: Traffic,
    arrives_on: String,
    leaves_on: &'a str,
    source: Ipv4Addr,
    protocol: &'static str,
    port: u16,
}

/// One table, as `nft -j list` gives it.
struct Table<'a>(&'a [Value]);

/// What is in the way, for the operator. Runs `nft`.
pub(super) fn look(node: &Node) -> Option<String> {
    let chains = host::list(&["chains"]).ok()?;
    let filters = parts(&chains).iter().map(|part| &part["chain"]).filter(|chain| {
        let is_for_v4 = chain["family"] == "ip" || chain["family"] == "inet";
        is_for_v4 && (chain["hook"] == "forward" || chain["hook"] == "input")
    });
    let tables: BTreeSet<_> = filters.map(|it| (text(&it["family"]), text(&it["table"]))).collect();
    let others = tables.into_iter().filter(|(_, table)| !table.starts_with("boss"));
    let listed = others.filter_map(|(family, table)| host::list(&["table", family, table]).ok());
    let found: Vec<String> =
        listed.flat_map(|table| Table(parts(&table)).obstacles(node)).take(NAMED_MAX).collect();
    (!found.is_empty()).then(|| found.join("; "))
}

impl Node {
    fn packets(&self) -> impl Iterator<Item = Packet<'_>> {
        let of_pod = |traffic, leaves_on, protocol, port| Packet {
            traffic,
            arrives_on: format!("{}-0", self.name),
            leaves_on,
            source: self.range.pod(0).v4,
            protocol,
            port,
        };
        let of_peer = self.peer.map(|source| Packet {
            arrives_on: self.uplink.clone(),
            source,
            ..of_pod(Traffic::Overlay, "", "udp", overlay::PORT)
        });
        let forwarded = of_pod(Traffic::Forwarded, &*self.uplink, "tcp", 443);
        [forwarded, of_pod(Traffic::Dns, "", "udp", self.dns_port)].into_iter().chain(of_peer)
    }
}

impl<'a> Table<'a> {
    fn obstacles(&self, node: &Node) -> Vec<String> {
        let mut found = Vec::new();
        for packet in node.packets() {
            let (hook, what) = match packet.traffic {
                Traffic::Forwarded => ("forward", "forwarded packets of pods"),
                Traffic::Dns => ("input", "DNS queries of pods"),
                Traffic::Overlay => ("input", "vxlan packets of other nodes"),
            };
            for chain in self.all("chain").filter(|chain| chain["hook"] == hook) {
                let verdict = self.accepts(text(&chain["name"]), &packet, 0);
                if !verdict.unwrap_or(chain["policy"] != "drop") {
                    let path = ["family", "table", "name"].map(|key| text(&chain[key])).join(" ");
                    let fix = self.fix(chain, &path, packet.traffic);
                    found.push(format!(
                        "the host's firewall drops {what} in chain {path}: run `{fix}`"
                    ));
                }
            }
        }
        found
    }

    fn all(&self, kind: &'static str) -> impl Iterator<Item = &'a Value> + use<'a> {
        self.0.iter().filter_map(move |part| part.get(kind))
    }

    /// None when the chain returns without a verdict.
    fn accepts(&self, chain: &str, packet: &Packet<'_>, depth: usize) -> Option<bool> {
        if depth > DEPTH_MAX {
            return None;
        }
        for rule in self.all("rule").filter(|rule| rule["chain"] == chain) {
            let verdict = packet.verdict(&rule["expr"]);
            let Some((kind, argument)) = verdict.and_then(only_entry) else { continue };
            let follow = || self.accepts(text(&argument["target"]), packet, depth + 1);
            match kind {
                "accept" => return Some(true),
                "return" => return None,
                "goto" => return follow(),
                "jump" => {
                    if let Some(accepts) = follow() {
                        return Some(accepts);
                    }
                }
                _ => return Some(false),
            }
        }
        None
    }

    /// In the words of the program that manages the table, since it would undo any other change.
    fn fix(&self, chain: &Value, path: &str, traffic: Traffic) -> String {
        let has = |begin: &str| self.all("chain").any(|it| text(&it["name"]).starts_with(begin));
        let port = overlay::PORT;
        if chain["table"] == "firewalld" {
            let change = match traffic {
                Traffic::Overlay => format!("--add-port={port}/udp"),
                _ => "--zone=trusted --add-interface=boss+".to_owned(),
            };
            return format!("firewall-cmd --permanent {change} && firewall-cmd --reload");
        }
        let is_iptables = chain["family"] == "ip"
            && chain["table"] == "filter"
            && matches!(text(&chain["name"]), "INPUT" | "FORWARD");
        match (traffic, is_iptables, has("ufw-")) {
            (Traffic::Forwarded, _, true) => {
                "ufw route allow in on boss+ && ufw route allow out on boss+".to_owned()
            }
            (Traffic::Dns, _, true) => "ufw allow in on boss+".to_owned(),
            (Traffic::Overlay, _, true) => format!("ufw allow {port}/udp"),
            (Traffic::Forwarded, true, _) => {
                let chain = if has("DOCKER-USER") { "DOCKER-USER" } else { "FORWARD" };
                format!(
                    "iptables -I {chain} -i boss+ -j ACCEPT && iptables -I {chain} -o boss+ -j ACCEPT"
                )
            }
            (Traffic::Dns, true, _) => "iptables -I INPUT -i boss+ -j ACCEPT".to_owned(),
            (Traffic::Overlay, true, _) => {
                format!("iptables -I INPUT -p udp --dport {port} -j ACCEPT")
            }
            (Traffic::Forwarded, ..) => format!(
                "nft 'insert rule {path} iifname \"boss*\" accept; insert rule {path} oifname \"boss*\" accept'"
            ),
            (Traffic::Dns, ..) => format!("nft 'insert rule {path} iifname \"boss*\" accept'"),
            (Traffic::Overlay, ..) => format!("nft insert rule {path} udp dport {port} accept"),
        }
    }
}

impl Packet<'_> {
    /// The statement that decides, if the rule matches and has one.
    fn verdict<'r>(&self, rule: &'r Value) -> Option<&'r Value> {
        let (last, before) = rule.as_array()?.split_last()?;
        let (kind, argument) = only_entry(last)?;
        // Such rules lead past a final drop, as in ufw's check that a packet is for this host.
        let if_unknown = kind == "return";
        if !before.iter().all(|statement| self.passes(statement).unwrap_or(if_unknown)) {
            return None;
        }
        match kind {
            "vmap" => {
                let key = self.field(&argument["key"])?;
                let mut pairs = argument["data"]["set"].as_array()?.iter();
                pairs.find(|pair| matches(&key, &pair[0]) == Some(true))?.get(1)
            }
            "accept" | "drop" | "reject" | "return" | "jump" | "goto" => Some(last),
            // An extension of iptables.
            "xt" if argument["name"] == "REJECT" => Some(last),
            _ => None,
        }
    }

    /// None for a condition that cannot be judged.
    fn passes(&self, statement: &Value) -> Option<bool> {
        match only_entry(statement)? {
            ("counter" | "log", _) => Some(true),
            ("xt", extension) if extension["name"] == "comment" => Some(true),
            ("match", test) => {
                Some(matches(&self.field(&test["left"])?, &test["right"])? != (test["op"] == "!="))
            }
            _ => None,
        }
    }

    fn field(&self, expression: &Value) -> Option<Value> {
        let (kind, argument) = only_entry(expression)?;
        let protocol = text(&argument["protocol"]);
        let name = argument.get("key").unwrap_or(&argument["field"]);
        Some(match (kind, text(name)) {
            ("meta", "iifname" | "iif") => json!(self.arrives_on),
            ("meta", "oifname" | "oif") => json!(self.leaves_on),
            ("meta", "nfproto") => json!("ipv4"),
            ("meta", "l4proto") | ("payload", "protocol") => json!(self.protocol),
            ("ct", "state") => json!("new"),
            ("payload", "saddr") if protocol == "ip" => json!(self.source),
            ("payload", "dport") if protocol == self.protocol || protocol == "th" => {
                json!(self.port)
            }
            _ => return None,
        })
    }
}

/// None for what cannot be judged, like a named set.
fn matches(value: &Value, pattern: &Value) -> Option<bool> {
    if let Some(all) = pattern.get("set").unwrap_or(pattern).as_array() {
        return Some(all.iter().any(|one| matches(value, one) == Some(true)));
    }
    if let Some(prefix) = pattern.get("prefix") {
        let bits = u8::try_from(prefix["len"].as_u64()?).ok().filter(|bits| *bits <= 32)?;
        let prefix = Prefix::around(text(&prefix["addr"]).parse().ok()?, bits);
        return Some(prefix.contains(text(value).parse().ok()?));
    }
    if let Some(range) = pattern.get("range") {
        return Some((range[0].as_u64()?..=range[1].as_u64()?).contains(&value.as_u64()?));
    }
    match text(pattern).strip_suffix('*') {
        Some(begin) => Some(text(value).starts_with(begin)),
        None => (!text(pattern).starts_with('@')).then_some(value == pattern),
    }
}

fn parts(listed: &Value) -> &[Value] {
    listed["nftables"].as_array().map_or(&[], Vec::as_slice)
}

fn only_entry(object: &Value) -> Option<(&str, &Value)> {
    object.as_object()?.iter().next().map(|(key, value)| (key.as_str(), value))
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}
