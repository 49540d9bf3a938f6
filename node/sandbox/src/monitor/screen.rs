//! Emulates a terminal's screen, so that a client that attaches later sees the same as one that was
//! attached from the start.

use std::{
    num::NonZeroU16,
    panic::{AssertUnwindSafe, catch_unwind},
};

use vt100::Parser;

use crate::attach::SCREEN_BYTES_MAX;

/// The size limit of an emulated screen. Each cell takes about thirty bytes.
const CELLS_MAX: u32 = 256 * 1024;
/// The escape sequence for the alternate screen, which editors and pagers use.
const ENTER_ALTERNATE_SCREEN: &str = "\x1b[?1049h";

/// The emulated screen of one terminal.
pub(super) struct Screen(Option<Parser>);

impl Screen {
    /// Creates a blank screen.
    pub(super) fn new(rows: u16, columns: u16) -> Self {
        Self(size(rows, columns).map(|(rows, columns)| Parser::new(rows, columns, 0)))
    }

    /// Processes output of the program.
    pub(super) fn process(&mut self, bytes: &[u8]) {
        self.update(|parser| parser.process(bytes));
    }

    /// Resizes the screen.
    pub(super) fn resize(&mut self, rows: u16, columns: u16) {
        match size(rows, columns) {
            Some((rows, columns)) => self.update(|parser| parser.set_size(rows, columns)),
            None => self.0 = None,
        }
    }

    /// Returns whether the alternate screen is active, as in an editor. It has no scrollback.
    pub(super) fn is_alternate(&self) -> bool {
        self.0.as_ref().is_some_and(|parser| parser.screen().alternate_screen())
    }

    /// Returns the bytes that draw the screen on a blank terminal, or `None` if its contents are
    /// unknown.
    pub(super) fn render(&mut self) -> Option<Vec<u8>> {
        let mut rendered = None;
        self.update(|parser| {
            let screen = parser.screen();
            let prefix = if screen.alternate_screen() { ENTER_ALTERNATE_SCREEN } else { "" };
            let formatted = format!("{prefix}{}", screen.state_formatted());
            let text = if formatted.len() <= SCREEN_BYTES_MAX {
                formatted
            } else {
                format!("{prefix}{}", screen.contents().replace('\n', "\r\n"))
            };
            rendered = (text.len() <= SCREEN_BYTES_MAX).then(|| text.into_bytes());
        });
        rendered
    }

    /// Updates the emulator. A panic in it must not kill the monitor and its program, so it only
    /// disables the emulation.
    fn update(&mut self, change: impl FnOnce(&mut Parser)) {
        let Some(mut parser) = self.0.take() else { return };
        let changed = catch_unwind(AssertUnwindSafe(move || {
            change(&mut parser);
            parser
        }));
        self.0 = changed.ok();
    }
}

fn size(rows: u16, columns: u16) -> Option<(NonZeroU16, NonZeroU16)> {
    let is_within_limit = u32::from(rows) * u32::from(columns) <= CELLS_MAX;
    is_within_limit.then_some((NonZeroU16::new(rows)?, NonZeroU16::new(columns)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn contents_after(bytes: &[u8]) -> String {
        let mut parser = Parser::new(NonZeroU16::new(24).unwrap(), NonZeroU16::new(80).unwrap(), 0);
        parser.process(bytes);
        parser.screen().contents()
    }

    #[test]
    fn a_late_client_sees_the_same_screen() {
        let written =
            b"one\r\ntwo\x1b[31m red\x1b[0m\r\n\x1b[?1049h\x1b[2J\x1b[5;3Hin an editor".as_slice();
        let mut screen = Screen::new(24, 80);
        written.chunks(3).for_each(|bytes| screen.process(bytes));
        let drawn = screen.render().unwrap();
        assert_eq!(contents_after(&drawn), contents_after(written));
        assert!(drawn.starts_with(ENTER_ALTERNATE_SCREEN.as_bytes()));
    }

    #[test]
    fn an_empty_or_oversized_screen_is_not_emulated() {
        for (rows, columns) in [(0, 80), (24, 0), (u16::MAX, u16::MAX)] {
            let mut screen = Screen::new(rows, columns);
            screen.process(b"text");
            assert_eq!(screen.render(), None, "{rows} x {columns}");
        }
        let mut screen = Screen::new(24, 80);
        screen.resize(u16::MAX, u16::MAX);
        assert_eq!(screen.render(), None);
    }

    #[test]
    fn no_output_makes_the_emulator_panic() {
        use proptest::{collection::vec, prelude::*};
        let piece = prop_oneof![
            vec(any::<u8>(), 0..20),
            "\x1b\\[[0-9;?]{0,12}[@-~]".prop_map(String::into_bytes),
            "[a-z\u{4e00}-\u{4e20}\u{300}-\u{310}]{0,90}".prop_map(String::into_bytes),
        ];
        proptest!(ProptestConfig::with_cases(200), |(
            pieces in vec((piece, 1_u16..30, 1_u16..100), 0..30),
        )| {
            let mut screen = Screen::new(24, 80);
            for (bytes, rows, columns) in pieces {
                screen.process(&bytes);
                screen.resize(rows, columns);
                screen.render();
            }
        });
    }
}
