//! Browser sessions: the token is encrypted, the page stores the ciphertext, and the key is an
//! HttpOnly cookie.
//!
//! Scripts cannot read the cookie. Other ports of the same host get the cookie, but cannot read the
//! page's storage. So neither learns the token, and no server has to store sessions.

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use boss_base::sealing;
use http::{HeaderValue, StatusCode, header, request::Parts, uri::Authority};
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};

use super::problem::Problem;
use crate::origin;

const HEADER: &str = "x-boss-session";
const PARAMETER: &str = "session";
/// A fixed nonce is safe, because each key encrypts only once.
const NONCE: [u8; NONCE_LEN] = [0; NONCE_LEN];

/// A user's login.
pub(super) struct Session {
    pub(super) token: String,
    /// Whether the token was issued for this login. One that the user pasted may be in use
    /// elsewhere.
    pub(super) owns_token: bool,
}

impl Session {
    /// Extracts the session from a request. With `is_link`, its ciphertext may be in the query.
    pub(super) fn from_request(request: &Parts, is_link: bool) -> Result<Self, Problem> {
        let query = request.uri.query().filter(|_| is_link).unwrap_or_default();
        let in_query = form_urlencoded::parse(query.as_bytes()).find(|(name, _)| name == PARAMETER);
        let in_header = request.headers.get(HEADER).and_then(|value| value.to_str().ok());
        let ciphertext = in_query.as_ref().map(|(_, value)| &**value).or(in_header);
        let prefix = format!("{}=", cookie_name(request));
        let headers = request.headers.get_all(header::COOKIE).iter();
        // Cookies of other applications on this host need not be ASCII.
        let session = headers
            .flat_map(|value| value.as_bytes().split(|byte| *byte == b';'))
            .filter_map(|cookie| cookie.trim_ascii().strip_prefix(prefix.as_bytes()))
            .find_map(|key| Self::open(key, ciphertext?));
        session.ok_or_else(|| Problem::new(StatusCode::UNAUTHORIZED, "you are not logged in"))
    }

    fn open(key: &[u8], ciphertext: &str) -> Option<Self> {
        let key = cipher(&URL_SAFE_NO_PAD.decode(key).ok()?)?;
        let mut bytes = URL_SAFE_NO_PAD.decode(ciphertext).ok()?;
        let nonce = Nonce::assume_unique_for_key(NONCE);
        let (flag, token) =
            key.open_in_place(nonce, Aad::empty(), &mut bytes).ok()?.split_first()?;
        Some(Self { token: String::from_utf8(token.to_vec()).ok()?, owns_token: *flag == 1 })
    }

    /// Encrypts the session with a new key, and returns the key and the ciphertext.
    pub(super) fn seal(&self) -> Result<(String, String), Problem> {
        let key = sealing::random::<32>()?;
        let mut bytes = vec![u8::from(self.owns_token)];
        bytes.extend_from_slice(self.token.as_bytes());
        cipher(&key)
            .expect("the key has the length that the algorithm needs")
            .seal_in_place_append_tag(Nonce::assume_unique_for_key(NONCE), Aad::empty(), &mut bytes)
            .expect("a token is shorter than the algorithm's limit");
        Ok((URL_SAFE_NO_PAD.encode(key), URL_SAFE_NO_PAD.encode(bytes)))
    }

    /// Makes the session's token the request's only credential.
    pub(super) fn authorize(&self, request: &mut Parts) -> Result<(), Problem> {
        let bearer = HeaderValue::from_str(&format!("Bearer {}", self.token));
        let mut bearer = bearer.map_err(|_| {
            Problem::new(StatusCode::UNAUTHORIZED, "the token contains control characters")
        })?;
        bearer.set_sensitive(true);
        request.headers.remove(HEADER);
        request.headers.remove(header::COOKIE);
        request.headers.insert(header::AUTHORIZATION, bearer);
        Ok(())
    }
}

/// Builds the value of `Set-Cookie`. With 0 seconds it deletes the cookie.
pub(super) fn cookie(request: &Parts, key: &str, seconds: u64) -> Result<HeaderValue, Problem> {
    let name = cookie_name(request);
    let text =
        format!("{name}={key}; Max-Age={seconds}; Path=/; Secure; HttpOnly; SameSite=Strict");
    Ok(HeaderValue::from_str(&text).map_err(http::Error::from)?)
}

/// Returns the cookie's name. It includes the port, so that logins to two servers on one host do
/// not replace each other.
fn cookie_name(request: &Parts) -> String {
    let authority = origin::authority(request).and_then(|text| text.parse::<Authority>().ok());
    format!("__Host-boss-console-{}", authority.and_then(|parsed| parsed.port_u16()).unwrap_or(443))
}

fn cipher(key: &[u8]) -> Option<LessSafeKey> {
    UnboundKey::new(&AES_256_GCM, key).ok().map(LessSafeKey::new)
}

#[cfg(test)]
mod tests {
    use http::Request;

    use super::*;

    #[test]
    fn a_session_opens_only_with_its_own_cookie_and_ciphertext() {
        let session = Session { token: "secret".to_owned(), owns_token: true };
        let (key, sealed) = session.seal().unwrap();
        let (other_key, _) = session.seal().unwrap();
        let open = |cookie: &str, sealed: &str| {
            let request =
                Request::get("/").header("host", "a:7400").header("cookie", cookie.as_bytes());
            let parts = request.header(HEADER, sealed).body(()).unwrap().into_parts().0;
            Session::from_request(&parts, false)
                .ok()
                .map(|opened| (opened.token, opened.owns_token))
        };
        let cookie = format!("é=1; __Host-boss-console-7400={key}");
        assert_eq!(open(&cookie, &sealed), Some(("secret".to_owned(), true)));
        assert_eq!(open(&cookie, &sealed[4..]), None);
        assert_eq!(open("", &sealed), None);
        assert_eq!(open(&format!("__Host-boss-console-7400={other_key}"), &sealed), None);
        assert_eq!(open(&format!("__Host-boss-console-7401={key}"), &sealed), None);
    }
}
