//! Pins the wire encoding. Agents in snapshots keep the encoding that they were built with, so add
//! cases but never change one.

use super::*;

#[test]
fn every_frame_keeps_its_encoding() {
    let size = Size { rows: 1, columns: 2 };
    let exec = Exec {
        argv: vec!["a".into()],
        env: vec!["b".into()],
        working_dir: "c".into(),
        user: "d".into(),
        groups: vec![5],
        rlimits: vec![Rlimit { resource: "e".into(), soft: 6, hard: 7 }],
        terminal: Some(size),
        has_input: true,
        background: true,
        never_root: true,
        no_new_privileges: true,
        command_id: "f".into(),
        resume: None,
    };
    let resume = Some(Resume { id: "a".into(), stdin: 1, stdout: 2, stderr: 3 });
    let cases: [(Frame, &[u8]); 27] = [
        (
            Frame::Exec(exec),
            b"\x0a\x29\x0a\x01a\x12\x01b\x1a\x01c\x22\x01d\x2a\x01\x05\x32\x07\x0a\x01e\x10\x06\x18\x07\
              \x3a\x04\x08\x01\x10\x02\x40\x01\x48\x01\x50\x01\x58\x01\x62\x01f",
        ),
        (
            Frame::Exec(Exec { resume, ..Exec::default() }),
            b"\x0a\x0b\x6a\x09\x0a\x01a\x10\x01\x18\x02\x20\x03",
        ),
        (Frame::Main(Exec::default()), b"\x12\x00"),
        (Frame::Signal(9), b"\x18\x09"),
        (Frame::Dial("a".into()), b"\x22\x01a"),
        (Frame::Pack("a".into()), b"\x2a\x01a"),
        (Frame::Unpack(Unpack { path: "a".into(), inside: true }), b"\x32\x05\x0a\x01a\x10\x01"),
        (Frame::Files("a".into()), b"\x3a\x01a"),
        (Frame::ReadUsage(()), b"\x42\x00"),
        (Frame::Machine(Box::default()), b"\x4a\x00"),
        (Frame::Stdin("a".into()), b"\xa2\x01\x01a"),
        (Frame::StdinEnd(()), b"\xaa\x01\x00"),
        (Frame::Resize(size), b"\xb2\x01\x04\x08\x01\x10\x02"),
        (Frame::Detach(()), b"\xba\x01\x00"),
        (Frame::Hello(Hello { version: 1, features: vec!["a".into()] }), b"\xc2\x02\x05\x08\x01\x12\x01a"),
        (Frame::Started(0), b"\xca\x02\x00"),
        (Frame::Ack(()), b"\xd2\x02\x00"),
        (Frame::Stdout("a".into()), b"\xda\x02\x01a"),
        (Frame::Stderr("a".into()), b"\xe2\x02\x01a"),
        (Frame::Done(()), b"\xe2\x03\x00"),
        (Frame::Failure(Failure::new(FailureKind::Lost, "a")), b"\xea\x03\x05\x08\x07\x12\x01a"),
        (Frame::Exited(0), b"\xf0\x03\x00"),
        (Frame::Killed(9), b"\xf8\x03\x09"),
        (Frame::OutOfMemory(()), b"\x82\x04\x00"),
        (Frame::Totals(Totals { entries: 1, bytes: 2, skipped: 3 }), b"\x8a\x04\x06\x08\x01\x10\x02\x18\x03"),
        (Frame::Usage(Usage { cpu_micros: 1, memory_bytes: 2, totals: None }), b"\x92\x04\x04\x08\x01\x10\x02"),
        (Frame::MachineDone(machine::Response::default()), b"\x9a\x04\x00"),
    ];
    for (frame, body) in cases {
        let bytes = frame.clone().to_bytes();
        assert_eq!(bytes, [&(body.len() as u32).to_le_bytes(), body].concat(), "{frame:?}");
        assert_eq!(Frame::read_blocking(&mut &bytes[..], body.len()).unwrap(), Some(frame));
        assert!(Frame::read_blocking(&mut &bytes[..], body.len() - 1).is_err());
    }
}
