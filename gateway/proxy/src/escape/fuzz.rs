//! Fuzzes the parsers with corrupted client input.

mod tests {
    use std::path::Path;

    use super::super::tests::escaped;

    #[test]
    fn client_connections_never_make_escaping_panic() {
        let corpus = Path::new(env!("CARGO_MANIFEST_DIR")).join("fuzz-corpus/escape");
        boss_base::fuzz::run("escape", &corpus, |input| drop(escaped(input, 64)));
    }
}
