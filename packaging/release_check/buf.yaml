# The rules of `buf breaking`. A message may move between the files of its package, which changes no generated Rust type.
version: v1
breaking:
  use: [PACKAGE]
