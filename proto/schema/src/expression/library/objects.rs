//! The libraries for URLs, IP addresses, CIDRs, quantities, semantic versions and formats.

use std::{cmp::Ordering, collections::HashMap, net::IpAddr, sync::Arc};

use cel::{Value, objects::Opaque};
use http::Uri;
use ipnet::IpNet;
use semver::Version;

use super::optional;
use crate::format;

pub(super) const FUNCTIONS: &str = "add asApproximateFloat asInteger cidr compareTo containsCIDR \
    containsIP family format.named getEscapedPath getHost getHostname getPort getQuery getScheme ip \
    ip.isCanonical isCIDR isGlobalUnicast isGreaterThan isIP isInteger isLessThan \
    isLinkLocalMulticast isLinkLocalUnicast isLoopback isQuantity isSemver isURL isUnspecified major \
    masked minor patch prefixLength quantity semver sign sub url validate";

/// The precision of quantities.
const NANOS: i128 = 1_000_000_000;

#[derive(Debug, PartialEq, Eq)]
enum Object {
    Url(Uri),
    Ip(IpAddr),
    Cidr(IpNet),
    /// In billionths.
    Quantity(i128),
    Semver(Version),
    Format(&'static str),
}

impl Opaque for Object {
    fn runtime_type_name(&self) -> &str {
        match self {
            Self::Url(_) => "kubernetes.URL",
            Self::Ip(_) => "net.IP",
            Self::Cidr(_) => "net.CIDR",
            Self::Quantity(_) => "kubernetes.Quantity",
            Self::Semver(_) => "kubernetes.Semver",
            Self::Format(_) => "kubernetes.NamedFormat",
        }
    }
}

impl From<Object> for Value {
    fn from(object: Object) -> Self {
        Self::Opaque(Arc::new(object))
    }
}

fn as_object(value: &Value) -> Option<&Object> {
    let Value::Opaque(opaque) = value else { return None };
    opaque.downcast_ref()
}

/// Returns `None` for another function or for invalid arguments.
pub(super) fn call(name: &str, arguments: &[Value]) -> Option<Value> {
    let named_format = |name: &str| Some(Object::Format(format::for_rule(name)?.name).into());
    match (name, arguments) {
        (_, []) => named_format(name.strip_prefix("format.")?),
        ("format.named", [Value::String(name)]) => Some(optional(named_format(name))),
        ("ip.isCanonical", [Value::String(text)]) => {
            Some((parse_ip(text)?.to_string() == **text).into())
        }
        ("semver" | "isSemver", [Value::String(text), Value::Bool(true)]) => {
            call(name, &[normalize_version(text).into()])
        }
        ("isURL" | "isIP" | "isCIDR" | "isQuantity" | "isSemver", [Value::String(text), ..]) => {
            Some(parse(&name["is".len()..].to_ascii_lowercase(), text).is_some().into())
        }
        (_, [Value::String(text), ..]) => parse(name, text).map(Value::from),
        (_, [receiver]) => get(name, as_object(receiver)?),
        (_, [receiver, argument]) => combine(name, as_object(receiver)?, argument),
        _ => None,
    }
}

fn parse(constructor: &str, text: &str) -> Option<Object> {
    Some(match constructor {
        "url" => {
            let url: Uri = text.replace(' ', "%20").parse().ok()?;
            (url.scheme().is_some() || text.starts_with('/')).then_some(Object::Url(url))?
        }
        "ip" => Object::Ip(parse_ip(text)?),
        "cidr" => {
            let (address, length) = text.split_once('/')?;
            Object::Cidr(IpNet::new(parse_ip(address)?, length.parse().ok()?).ok()?)
        }
        "quantity" => Object::Quantity(parse_quantity(text)?),
        "semver" => Object::Semver(text.parse().ok()?),
        _ => return None,
    })
}

/// Kubernetes rejects IPv4-mapped IPv6 addresses.
fn parse_ip(text: &str) -> Option<IpAddr> {
    text.parse::<IpAddr>().ok().filter(|address| address.to_canonical() == *address)
}

/// Unlike the quantities of resources, these have a sign and no unit.
fn parse_quantity(text: &str) -> Option<i128> {
    let (number, suffix) = text.split_at(text.find(char::is_alphabetic).unwrap_or(text.len()));
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let mut digits: i128 = format!("{whole}{fraction}").parse().ok()?;
    let mut exponent = 9 - fraction.len() as i64;
    let position = |suffixes: &[&str]| suffixes.iter().position(|known| *known == suffix);
    if let Some(position) = position(&["Ki", "Mi", "Gi", "Ti", "Pi", "Ei"]) {
        digits = digits.checked_mul(1024 << (10 * position))?;
    } else if let Some(position) = position(&["n", "u", "m", "", "k", "M", "G", "T", "P", "E"]) {
        exponent += 3 * position as i64 - 9;
    } else {
        exponent += i64::from(suffix.strip_prefix(['e', 'E'])?.parse::<i32>().ok()?);
    }
    let scale = 10_i128.checked_pow(exponent.abs().try_into().ok()?)?;
    if exponent < 0 {
        Some(digits / scale + (digits % scale).signum())
    } else {
        digits.checked_mul(scale)
    }
}

/// Turns a version such as `v1.02` into `1.2.0`.
fn normalize_version(text: &str) -> String {
    let parts = text.strip_prefix('v').unwrap_or(text).splitn(3, '.').chain(["0", "0"]).take(3);
    let without_zeros =
        |part: &str| part.parse().map_or(part.to_owned(), |number: u64| number.to_string());
    parts.map(without_zeros).collect::<Vec<_>>().join(".")
}

/// Calls a method without arguments.
fn get(name: &str, object: &Object) -> Option<Value> {
    let integer = |nanos: i128| i64::try_from(nanos / NANOS).ok().filter(|_| nanos % NANOS == 0);
    Some(match (object, name) {
        (Object::Url(url), _) => url_part(name, url)?,
        (Object::Ip(address), "family") => Value::Int(if address.is_ipv4() { 4 } else { 6 }),
        (Object::Ip(address), _) => classify_address(name, *address)?.into(),
        (Object::Cidr(network), "ip") => Object::Ip(network.addr()).into(),
        (Object::Cidr(network), "masked") => Object::Cidr(network.trunc()).into(),
        (Object::Cidr(network), "prefixLength") => Value::Int(network.prefix_len().into()),
        (Object::Quantity(nanos), "sign") => Value::Int(nanos.signum() as i64),
        (Object::Quantity(nanos), "isInteger") => integer(*nanos).is_some().into(),
        (Object::Quantity(nanos), "asInteger") => integer(*nanos)?.into(),
        (Object::Quantity(nanos), "asApproximateFloat") => (*nanos as f64 / NANOS as f64).into(),
        (Object::Semver(version), "major") => Value::Int(version.major.try_into().ok()?),
        (Object::Semver(version), "minor") => Value::Int(version.minor.try_into().ok()?),
        (Object::Semver(version), "patch") => Value::Int(version.patch.try_into().ok()?),
        _ => return None,
    })
}

fn url_part(name: &str, url: &Uri) -> Option<Value> {
    let authority = url.authority().map_or("", |authority| authority.as_str());
    Some(match name {
        "getScheme" => url.scheme_str().unwrap_or_default().into(),
        "getHost" => authority.rsplit('@').next()?.into(),
        "getHostname" => url.host().unwrap_or_default().trim_matches(['[', ']']).into(),
        "getPort" => url.port().map(|port| port.to_string()).unwrap_or_default().into(),
        "getEscapedPath" => url.path().into(),
        "getQuery" => {
            let mut query = HashMap::<String, Vec<String>>::new();
            for (name, value) in form_urlencoded::parse(url.query().unwrap_or_default().as_bytes())
            {
                query.entry(name.into()).or_default().push(value.into());
            }
            query.into()
        }
        _ => return None,
    })
}

fn classify_address(name: &str, address: IpAddr) -> Option<bool> {
    let is_link_local = match address {
        IpAddr::V4(address) => address.is_link_local(),
        IpAddr::V6(address) => address.is_unicast_link_local(),
    };
    Some(match (name, address) {
        ("isUnspecified", _) => address.is_unspecified(),
        ("isLoopback", _) => address.is_loopback(),
        ("isLinkLocalUnicast", _) => is_link_local,
        ("isLinkLocalMulticast", IpAddr::V4(address)) => matches!(address.octets(), [224, 0, 0, _]),
        ("isLinkLocalMulticast", IpAddr::V6(address)) => address.segments()[0] & 0xff0f == 0xff02,
        ("isGlobalUnicast", IpAddr::V4(address)) if address.is_broadcast() => false,
        ("isGlobalUnicast", _) => {
            !(is_link_local
                || address.is_unspecified()
                || address.is_loopback()
                || address.is_multicast())
        }
        _ => return None,
    })
}

/// Calls a method with one argument.
fn combine(name: &str, receiver: &Object, argument: &Value) -> Option<Value> {
    let argument = match (receiver, name, argument) {
        (Object::Format(format), "validate", Value::String(text)) => {
            let is_valid = (format::for_rule(format)?.accepts)(text);
            return Some(optional(
                (!is_valid).then(|| vec![format!("must be a valid {format}")].into()),
            ));
        }
        (_, "containsIP", Value::String(text)) => &parse("ip", text)?,
        (_, "containsCIDR", Value::String(text)) => &parse("cidr", text)?,
        (_, _, Value::Int(number)) => &Object::Quantity(i128::from(*number) * NANOS),
        _ => as_object(argument)?,
    };
    Some(match (receiver, name, argument) {
        (Object::Cidr(network), "containsIP", Object::Ip(address)) => {
            network.contains(address).into()
        }
        (Object::Cidr(network), "containsCIDR", Object::Cidr(other)) => {
            network.contains(other).into()
        }
        (Object::Quantity(left), "add", Object::Quantity(right)) => {
            Object::Quantity(left.checked_add(*right)?).into()
        }
        (Object::Quantity(left), "sub", Object::Quantity(right)) => {
            Object::Quantity(left.checked_sub(*right)?).into()
        }
        (Object::Quantity(left), _, Object::Quantity(right)) => compare(name, left.cmp(right))?,
        (Object::Semver(left), _, Object::Semver(right)) => {
            compare(name, left.cmp_precedence(right))?
        }
        _ => return None,
    })
}

fn compare(name: &str, order: Ordering) -> Option<Value> {
    match name {
        "isLessThan" => Some(order.is_lt().into()),
        "isGreaterThan" => Some(order.is_gt().into()),
        "compareTo" => Some(Value::Int(order as i64)),
        _ => None,
    }
}
