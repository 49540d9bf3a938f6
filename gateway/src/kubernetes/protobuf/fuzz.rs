//! Feeds the reader with damaged bodies.

mod tests {
    use super::super::{tests::corpus, to_json};

    #[test]
    fn protobuf_bodies_never_make_their_reading_panic() {
        boss_base::fuzz::run("protobuf", &corpus(), |input| drop(to_json(input)));
    }
}
