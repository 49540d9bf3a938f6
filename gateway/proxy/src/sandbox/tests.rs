//! Tests of request parsing, and of what is stripped before a request reaches the pod.

use super::*;

const WEB: &str = "80-web.shop.box.example";

fn domain() -> Domain {
    Domain::from_url("https://Box.example:8443/").unwrap()
}

fn take(host: &str, uri: &str, headers: &[(&str, &str)]) -> Result<(Request, Parts), Failure> {
    let request = http::Request::get(uri).header(HOST, host);
    let request =
        headers.iter().fold(request, |builder, (name, value)| builder.header(*name, *value));
    let mut head = request.body(()).unwrap().into_parts().0;
    let (target, _) = Target::from_request(&head, None)?;
    Ok((Request::take(&domain(), &target, &mut head)?, head))
}

fn jwt(issuer: &str) -> String {
    format!("Bearer e30.{}.c2ln", URL_SAFE_NO_PAD.encode(format!(r#"{{"iss":"{issuer}"}}"#)))
}

#[test]
fn the_target_port_comes_from_the_host_or_else_from_the_header() {
    let other = [(TARGET_HEADER, "svc-81-db.shop")];
    let address = |host| take(host, "/", &other).unwrap().0.address.to_string();
    assert_eq!(address(WEB), "80-web.shop");
    assert_eq!(address("127.0.0.1:80"), "svc-81-db.shop");
    for host in ["box.example", "80-web.shopbox.example", "80-web.shop.example"] {
        assert_eq!(take(host, "/", &[]).err(), Some(Failure::BadAddress), "{host}");
    }
    for url in ["box.example", "ftp://a", "http://a/b", "http://10.0.0.1", "http://a:x", "http://"]
    {
        assert!(Domain::from_url(url).is_err(), "{url}");
    }
}

#[test]
fn cluster_tokens_are_stripped_and_application_tokens_are_kept() {
    let headers = [
        (TOKEN_HEADER, "secret"),
        ("authorization", &*jwt("boss")),
        ("cookie", "a=1; boss_token=secret; __Host-boss_token=secret; b=2"),
        ("referer", "https://x/?boss_token=secret"),
    ];
    let (request, head) =
        take(WEB, "/p?a=%20&boss_token=secret&b&boss_token=secret", &headers).unwrap();
    assert_eq!(request.token, Some(("secret".to_owned(), Source::Query)));
    assert_eq!(head.uri, "/p?a=%20&b");
    assert_eq!(head.headers[COOKIE], "a=1; b=2");
    let mut names: Vec<_> = head.headers.keys().map(|name| name.as_str()).collect();
    names.sort_unstable();
    assert_eq!(names, ["cookie", "host", "x-forwarded-proto"]);

    let (request, head) = take(WEB, "/", &[("authorization", &*jwt("the app"))]).unwrap();
    assert_eq!(request.token, None);
    assert_eq!(head.headers[AUTHORIZATION], jwt("the app"));
}

#[test]
fn the_page_of_another_origin_cannot_use_the_cookie() {
    for (name, value, is_accepted) in [
        ("origin", "https://80-web.shop.box.example:8443", true),
        ("sec-fetch-site", "same-origin", true),
        ("origin", "https://80-evil.shop.box.example:8443", false),
        ("origin", "null", false),
        ("sec-fetch-site", "same-site", false),
        ("cookie", "boss_token=set-by-another-host", false),
    ] {
        let cookie = (name != "cookie").then_some(("cookie", "__Host-boss_token=t"));
        let headers: Vec<_> = cookie.into_iter().chain([(name, value)]).collect();
        let (request, head) = take(WEB, "/", &headers).unwrap();
        assert_eq!(request.token.is_some(), is_accepted, "{name}: {value}");
        assert!(!head.headers.contains_key(COOKIE));
    }
}

#[test]
fn only_a_browser_is_redirected_and_never_to_another_host() {
    assert!(!take(WEB, "/?boss_token=t", &[("accept", "*/*")]).unwrap().0.opens_link);
    let (request, head) =
        take(WEB, "//evil.example/é?boss_token=t", &[("accept", "text/html")]).unwrap();
    assert!(request.opens_link);
    let response = request.redirect(&domain(), &head).unwrap();
    assert_eq!(response.headers()[LOCATION], format!("//{WEB}//evil.example/é"));
    let cookie = response.headers()[SET_COOKIE].to_str().unwrap();
    assert!(cookie.starts_with("__Host-boss_token=t; Path=/; HttpOnly; Secure"), "{cookie}");
}
