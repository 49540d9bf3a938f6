"""The release check: runs every test that a release must pass. See docs/contribute/releasing.md."""
