//! Admission to the room: the join code, the moderator secret, and names from a trusted proxy.
//!
//! Secrets are checked one at a time, and a wrong secret delays the next check. Each client address
//! has a FIFO queue, and the queues are served round-robin. This limits the rate of guesses for any
//! number of connections. A guesser delays other users, but no address is ever banned. An admitted
//! page gets a *pass*, a token with which it skips the queue when it reconnects.
//!
//! The operator can replace both secrets. All that a former secret has granted then ends at once.

use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;

use axum::http::{HeaderMap, HeaderName};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use ipnet::IpNet;
use sha2::{Digest, Sha256};
use tokio::sync::{Mutex as Queue, watch};
use tokio::time::{Instant, sleep_until};
use unicode_normalization::UnicodeNormalization;

use super::earlier_users::EarlierUser;
use super::frames::{Hello, Locked};
use super::text::login_name;
use crate::apps::web::guard::Warnings;
use crate::services::all::fold::fold_chars;

/// The time between a wrong secret and the next check.
const WRONG_GUESS_DELAY: Duration = Duration::from_millis(200);

/// The maximum number of queued checks per address: enough for a classroom behind one NAT, but far
/// below the gateway's limit of tabs.
const WAITING_MAX: usize = 300;

const BUSY_TEXT: &str = "Too many attempts from your network. Try again shortly.";

/// The hash of a secret. Each kind of secret has its own prefix, so kinds are not interchangeable.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Secret(pub(super) [u8; 32]);

impl Secret {
    /// Hashes a join code in the form in which names are compared: people type it from a slide.
    pub(crate) fn join_code(text: &str) -> Secret {
        Secret::of("code", &fold_chars(text).collect::<String>())
    }

    pub(crate) fn moderator(text: &str) -> Secret {
        Secret::of("moderator", &text.trim().nfc().collect::<String>())
    }

    pub(super) fn of(kind: &str, text: &str) -> Secret {
        Secret(Sha256::digest(format!("indelible {kind}:{text}")).into())
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret")
    }
}

/// The current secrets. A secret may change while the gateway runs, but never comes or goes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Secrets {
    pub(crate) join_code: Option<Secret>,
    pub(crate) moderator: Option<Secret>,
}

/// The operator's rules for admission. By default, only this machine is served, and nobody
/// moderates.
#[derive(Clone, Debug, Default)]
pub(crate) struct Rules {
    pub(crate) secrets: watch::Sender<Secrets>,
    /// The header in which a trusted proxy gives the name of the user.
    pub(crate) user_header: Option<HeaderName>,
    pub(crate) trusted_proxies: Vec<IpNet>,
    /// Whether other machines are served even without a join code or a login.
    pub(crate) is_open: bool,
}

/// An admitted browser.
#[derive(Debug)]
pub(super) struct Visitor {
    /// The address of the browser, as far as trusted proxies report it.
    pub(super) address: IpAddr,
    /// The join code that has admitted the browser.
    code: Option<Secret>,
    /// The name that a trusted proxy has given.
    pub(super) login: Option<String>,
    /// The hash that proves ownership of a name.
    pub(super) key: Secret,
    /// The people who have signed out of this browser.
    pub(super) earlier_users: Vec<EarlierUser>,
}

/// The admission rules, and the rate limiters for their secrets.
pub(super) struct Admission {
    pub(super) rules: Rules,
    /// A random token of this process. If the pass were derived from the join code alone, a guesser
    /// could test codes without queueing.
    salt: String,
    codes: Throttle,
    moderators: Throttle,
    warnings: Warnings,
}

impl Admission {
    pub(super) fn new(rules: Rules) -> Admission {
        let salt = uuid::Uuid::new_v4().simple().to_string();
        let (codes, moderators) =
            (Throttle::new(WRONG_GUESS_DELAY), Throttle::new(WRONG_GUESS_DELAY));
        Admission { rules, salt, codes, moderators, warnings: Warnings::default() }
    }

    fn secrets(&self) -> Secrets {
        *self.rules.secrets.borrow()
    }

    /// Returns the pass of an admitted page, if the room has a join code.
    pub(super) fn pass(&self, who: &Visitor) -> Option<String> {
        who.code.map(|code| self.pass_for(code))
    }

    /// Returns the pass that is valid as long as this join code.
    fn pass_for(&self, code: Secret) -> String {
        BASE64_STANDARD.encode(Sha256::new_with_prefix(&self.salt).chain_update(code.0).finalize())
    }

    /// Resolves when the join code that has admitted this browser is replaced.
    pub(super) async fn until_code_is_replaced(&self, who: &Visitor) {
        self.until(|secrets| secrets.join_code != who.code).await;
    }

    /// Resolves when this is not the moderator secret any more.
    pub(super) async fn until_moderator_is_replaced(&self, secret: Option<Secret>) {
        self.until(|secrets| secrets.moderator != secret).await;
    }

    async fn until(&self, condition: impl FnMut(&Secrets) -> bool) {
        // The rules own the sender, so the wait cannot fail.
        let _ = self.rules.secrets.subscribe().wait_for(condition).await;
    }

    /// Admits a page, or returns the refusal with its text.
    pub(super) async fn admit(
        &self,
        (peer, headers): (IpAddr, &HeaderMap),
        hello: &Hello,
    ) -> Result<Visitor, (Locked, String)> {
        let peer = peer.to_canonical();
        let login = self.login(peer, headers).map_err(|why| {
            self.warnings.log(&why);
            (Locked::Login, why)
        })?;
        let address = self.address(peer, headers);
        let hash = |pass: &str| Secret::of("pass", pass);
        let mut code = self.secrets().join_code;
        if let Some(current) = code
            && hello.pass.as_deref().map(hash) != Some(hash(&self.pass_for(current)))
        {
            let refuse = |why, text: &str| Err((why, text.to_owned()));
            let Some(given) = hello.code.as_deref().filter(|code| !code.trim().is_empty()) else {
                return refuse(Locked::Code, "This room requires a join code.");
            };
            code = Some(Secret::join_code(given));
            match self.codes.check(address, || code == self.secrets().join_code).await {
                Some(true) => {}
                Some(false) => {
                    self.warnings.log(&format!("incorrect join code from {address}"));
                    return refuse(Locked::Wrong, "Incorrect join code.");
                }
                None => return refuse(Locked::Busy, BUSY_TEXT),
            }
        }
        let key = match &login {
            Some(name) => Secret::of("login", &name.to_lowercase()),
            None => Secret::of("browser", &hello.secret),
        };
        // A login identifies the person, whoever else has used the browser.
        let earlier_users = if login.is_some() { Vec::new() } else { hello.earlier_users.clone() };
        Ok(Visitor { address, code, login, key, earlier_users })
    }

    /// Returns the hash of the given secret, if that is the moderator secret.
    pub(super) async fn check_moderator(
        &self,
        who: &Visitor,
        given: &str,
    ) -> Result<Secret, String> {
        let none = "Moderation is not enabled in this room. To enable it, start `indelible web` \
                    with --moderator-secret (or INDELIBLE_MODERATOR_SECRET).";
        self.secrets().moderator.ok_or(none)?;
        let given = Secret::moderator(given);
        let is_right = || Some(given) == self.secrets().moderator;
        if self.moderators.check(who.address, is_right).await.ok_or(BUSY_TEXT)? {
            return Ok(given);
        }
        self.warnings.log(&format!("incorrect moderator secret from {}", who.address));
        Err("Incorrect moderator secret.".to_owned())
    }

    fn trusts(&self, address: IpAddr) -> bool {
        self.rules.trusted_proxies.iter().any(|proxies| proxies.contains(&address))
    }

    /// Returns the user name that the login proxy has set; `None` if no such proxy is configured.
    fn login(&self, peer: IpAddr, headers: &HeaderMap) -> Result<Option<String>, String> {
        let Some(header) = &self.rules.user_header else { return Ok(None) };
        if !self.trusts(peer) {
            return Err(format!(
                "This room can only be accessed through its login proxy. If {peer} is that proxy, \
                 start `indelible web` with --trusted-proxy {peer} (or INDELIBLE_TRUSTED_PROXY)."
            ));
        }
        // Two values mean that the browser sent the header too, beside the proxy's value.
        let [value] = headers.get_all(header).iter().collect::<Vec<_>>()[..] else {
            return Err(format!(
                "The proxy must send exactly one {header} header, containing the user's name."
            ));
        };
        let name = std::str::from_utf8(value.as_bytes()).unwrap_or_default().trim();
        login_name(name).map(Some).map_err(|rule| {
            format!("The proxy sent an invalid name in the {header} header. {rule}")
        })
    }

    /// Returns the client's address: the last hop that is not a trusted proxy. A browser can forge
    /// all earlier entries of `X-Forwarded-For`.
    fn address(&self, peer: IpAddr, headers: &HeaderMap) -> IpAddr {
        let values = headers.get_all("x-forwarded-for").iter();
        let mut hops = values.flat_map(|value| value.to_str().unwrap_or_default().split(','));
        let mut address = peer;
        while self.trusts(address)
            && let Some(hop) = hops.next_back().and_then(parse_hop)
        {
            address = hop.to_canonical();
        }
        address
    }
}

/// Parses an entry of `X-Forwarded-For`. Some proxies add the port, or brackets.
fn parse_hop(hop: &str) -> Option<IpAddr> {
    let hop = hop.trim();
    let with_port = hop.parse::<SocketAddr>().map(|address| address.ip());
    with_port.or_else(|_| hop.trim_matches(['[', ']']).parse()).ok()
}

/// Limits the rate of guesses at one secret, with a queue for each client address.
struct Throttle {
    addresses: Mutex<BTreeMap<IpAddr, Weak<Queue<()>>>>,
    /// The earliest time of the next check.
    next: Queue<Instant>,
    penalty: Duration,
}

impl Throttle {
    fn new(penalty: Duration) -> Throttle {
        Throttle { addresses: Mutex::default(), next: Queue::new(Instant::now()), penalty }
    }

    /// Queues a check, and then returns its verdict; `None` if the address's queue is full. A
    /// correct secret waits too, because otherwise the delay alone would reveal a wrong guess.
    async fn check(&self, address: IpAddr, is_right: impl FnOnce() -> bool) -> Option<bool> {
        let queue = self.queue_of(address)?;
        let _first_of_its_address = queue.lock().await;
        let mut next = self.next.lock().await;
        if *next > Instant::now() {
            sleep_until(*next).await;
        }
        let is_right = is_right();
        if !is_right {
            *next = Instant::now() + self.penalty;
        }
        Some(is_right)
    }

    fn queue_of(&self, address: IpAddr) -> Option<Arc<Queue<()>>> {
        let address = match address {
            IpAddr::V4(_) => address,
            // One machine usually has a whole /64.
            IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
        };
        let mut addresses = self.addresses.lock().unwrap_or_else(PoisonError::into_inner);
        addresses.retain(|_, queue| queue.strong_count() > 0);
        let queue = addresses.get(&address).and_then(Weak::upgrade).unwrap_or_default();
        addresses.insert(address, Arc::downgrade(&queue));
        (Arc::strong_count(&queue) <= WAITING_MAX).then_some(queue)
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use futures_util::future::join_all;

    use super::*;

    fn ip(text: &str) -> IpAddr {
        text.parse().expect("an address")
    }

    /// Fails if parallel guesses are not serialised, if a guesser's queue blocks another address,
    /// or if the correct code is refused from the guesser's address.
    #[tokio::test]
    async fn join_code_guesses_are_throttled_without_a_lockout() {
        let penalty = Duration::from_millis(4);
        let (throttle, start, turns) = (Throttle::new(penalty), Instant::now(), Cell::new(0));
        let check = async |address, is_right| {
            let verdict = throttle.check(ip(address), || is_right).await;
            (verdict, turns.replace(turns.get() + 1))
        };
        let guesses = [("10.0.0.1", false); 50];
        let all = guesses.into_iter().chain([("10.0.0.1", true), ("10.0.0.2", true)]);
        let verdicts = join_all(all.map(|(address, is_right)| check(address, is_right))).await;
        assert_eq!(verdicts[49..51], [(Some(false), 50), (Some(true), 51)]);
        assert!(start.elapsed() >= penalty * 50);
        assert!(matches!(verdicts[51], (Some(true), ..=3)), "{:?}", verdicts[51]);

        let held: Vec<_> = (0..WAITING_MAX).map(|_| throttle.queue_of(ip("fd00::1"))).collect();
        assert!(held.iter().all(Option::is_some));
        assert_eq!(throttle.check(ip("fd00::2"), || true).await, None);
    }

    /// Fails if a keyboard cannot type a pasted code, or if the end of a long code does not count.
    #[test]
    fn secrets_do_not_depend_on_how_their_letters_are_composed() {
        for typed in
            ["caf\u{e9} au lait", "CAF\u{c9}AU\u{a0}LAIT\u{200b}", "\u{ff43}af\u{e9} au lait"]
        {
            assert_eq!(
                Secret::join_code(typed),
                Secret::join_code("cafe\u{301} au lait"),
                "{typed}"
            );
        }
        let long = "\u{e9}".repeat(400);
        assert_ne!(Secret::join_code(&format!("{long}a")), Secret::join_code(&format!("{long}b")));
        assert_eq!(Secret::moderator("caf\u{e9}"), Secret::moderator("cafe\u{301}"));
        assert_ne!(Secret::moderator("caf\u{e9}"), Secret::moderator("Caf\u{e9}"));
    }

    /// Fails if the gateway accepts a header that no trusted proxy has set, or if a port hides the
    /// client's address.
    #[test]
    fn only_trusted_proxies_report_names_and_addresses() {
        let admission = Admission::new(Rules {
            user_header: Some(HeaderName::from_static("x-user")),
            trusted_proxies: vec!["10.0.0.0/24".parse().expect("a network")],
            ..Rules::default()
        });
        let (proxy, stranger, mut headers) = (ip("10.0.0.1"), ip("10.0.1.1"), HeaderMap::new());
        assert!(admission.login(proxy, &headers).is_err());
        headers.append("x-user", "ann".parse().expect("a value"));
        headers.append("x-forwarded-for", "10.9.9.9, 10.2.2.2, 10.0.0.7".parse().expect("a value"));
        assert_eq!(admission.login(proxy, &headers), Ok(Some("ann".to_owned())));
        assert!(admission.login(stranger, &headers).is_err());
        assert_eq!(admission.address(proxy, &headers), ip("10.2.2.2"));
        assert_eq!(admission.address(stranger, &headers), stranger);
        for (hops, client) in [
            ("10.2.2.2:4711, 10.0.0.7:80", "10.2.2.2"),
            ("[fd00::1]:4711", "fd00::1"),
            ("[fd00::1]", "fd00::1"),
            ("fd00::1", "fd00::1"),
            ("[::ffff:10.2.2.2]:1", "10.2.2.2"),
            ("10.2.2.2, unknown", "10.0.0.1"),
        ] {
            headers.insert("x-forwarded-for", hops.parse().expect("a value"));
            assert_eq!(admission.address(proxy, &headers), ip(client), "{hops}");
        }
        headers.append("x-user", "bob".parse().expect("a value"));
        assert!(admission.login(proxy, &headers).is_err());
    }
}
