//! File modes in the octal and symbolic notations of chmod(1).

/// Returns the permission bits after `--chmod=SPEC`, or `None` if `spec` is invalid. An empty `spec`
/// keeps them.
pub fn apply_mode(spec: &str, mode: u32, is_dir: bool) -> Option<u32> {
    let mode = mode & 0o7777;
    match spec.bytes().next() {
        None => Some(mode),
        Some(b'0'..=b'9') => u32::from_str_radix(spec, 8).ok().filter(|mode| *mode <= 0o7777),
        Some(_) => {
            let is_executable = is_dir || mode & 0o111 != 0;
            spec.split(',').try_fold(mode, |mode, clause| apply_clause(clause, mode, is_executable))
        }
    }
}

fn apply_clause(clause: &str, mut mode: u32, is_executable: bool) -> Option<u32> {
    const OPERATORS: [char; 3] = ['+', '-', '='];
    let mut parts = clause.split(OPERATORS);
    let classes = parts.next().filter(|classes| classes.len() < clause.len())?;
    let mut mask = if classes.is_empty() { 0o7777 } else { 0 };
    for class in classes.chars() {
        mask |= [0o4700, 0o2070, 0o1007, 0o7777]["ugoa".find(class)?];
    }
    for (operator, permissions) in clause.matches(OPERATORS).zip(parts) {
        let mut bits = 0;
        for permission in permissions.chars() {
            bits |= match permission {
                'r' => 0o444,
                'w' => 0o222,
                'X' if !is_executable => 0,
                'x' | 'X' => 0o111,
                's' => 0o6000,
                't' => 0o1000,
                class => ((mode >> (3 * "ogu".find(class)?)) & 7) * 0o111,
            };
        }
        mode = match operator {
            "+" => mode | (bits & mask),
            "-" => mode & !(bits & mask),
            _ => (mode & !mask) | (bits & mask),
        };
    }
    Some(mode)
}
