//! JSON Patch (RFC 6902): operations on places of an object, one after the other. Pure.

use serde_json::Value;

/// The object after all operations, or why one of them is not possible.
pub(crate) fn apply(mut object: Value, patch: &Value) -> Result<Value, String> {
    let operations = patch.as_array().ok_or("a patch of type json is a list of operations")?;
    for (number, operation) in (1..).zip(operations) {
        carry_out(&mut object, operation).map_err(|why| format!("operation {number}: {why}"))?;
    }
    Ok(object)
}

fn carry_out(object: &mut Value, operation: &Value) -> Result<(), String> {
    let text = |name: &str| operation[name].as_str().ok_or_else(|| format!("it has no {name}"));
    let value = || operation.get("value").cloned().ok_or("it has no value");
    let path = text("path")?;
    match text("op")? {
        "add" => add(object, path, value()?),
        "remove" => remove(object, path).map(drop),
        "replace" => replace(object, path, value()?),
        "move" => {
            let moved = remove(object, text("from")?)?;
            add(object, path, moved)
        }
        "copy" => {
            let from = text("from")?;
            let copied = object.pointer(from).cloned().ok_or_else(|| nothing_at(from))?;
            add(object, path, copied)
        }
        // What is found is not told: it may be a secret.
        "test" if *object.pointer(path).unwrap_or(&Value::Null) == value()? => Ok(()),
        "test" => Err(format!("something else stands at {path}")),
        other => Err(format!("{other:?} is none of add, remove, replace, move, copy and test")),
    }
}

fn add(object: &mut Value, path: &str, value: Value) -> Result<(), String> {
    match parent(object, path)? {
        (Value::Object(fields), name) => drop(fields.insert(name, value)),
        (Value::Array(items), name) if name == "-" => items.push(value),
        (Value::Array(items), name) => {
            let place = name.parse::<usize>().ok().filter(|place| *place <= items.len());
            items.insert(place.ok_or_else(|| format!("{path} is no place in its list"))?, value);
        }
        _ => return Err(format!("{path} is in no object and in no list")),
    }
    Ok(())
}

fn replace(object: &mut Value, path: &str, value: Value) -> Result<(), String> {
    // Objects leave out what is zero or the default, and such a field can be replaced all the same.
    if parent(object, path)?.0.is_array() {
        remove(object, path)?;
    }
    add(object, path, value)
}

fn remove(object: &mut Value, path: &str) -> Result<Value, String> {
    let removed = match parent(object, path)? {
        (Value::Object(fields), name) => fields.remove(&name),
        (Value::Array(items), name) => {
            let place = name.parse::<usize>().ok().filter(|place| *place < items.len());
            place.map(|place| items.remove(place))
        }
        _ => None,
    };
    removed.ok_or_else(|| nothing_at(path))
}

/// What holds the place, and the name of the place in it.
fn parent<'v>(object: &'v mut Value, path: &str) -> Result<(&'v mut Value, String), String> {
    let parts = path.rsplit_once('/').filter(|_| path.starts_with('/'));
    let (outer, name) = parts.ok_or_else(|| format!("{path:?} does not begin with /"))?;
    let holder = object.pointer_mut(outer).ok_or_else(|| nothing_at(outer))?;
    Ok((holder, name.replace("~1", "/").replace("~0", "~")))
}

fn nothing_at(path: &str) -> String {
    format!("nothing stands at {path}")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn operations_follow_each_other() {
        let patch = json!([
            {"op": "test", "path": "/args/0", "value": "a"},
            {"op": "add", "path": "/args/-", "value": "c"},
            {"op": "add", "path": "/args/1", "value": "b"},
            {"op": "remove", "path": "/args/0"},
            {"op": "replace", "path": "/args/1", "value": "d"},
            {"op": "replace", "path": "/paused", "value": true},
            {"op": "copy", "from": "/labels/x~1y", "path": "/labels/z"},
            {"op": "move", "from": "/labels/x~1y", "path": "/moved"},
        ]);
        let after = json!({"args": ["b", "d"], "paused": true, "labels": {"z": "1"}, "moved": "1"});
        assert_eq!(apply(json!({"args": ["a"], "labels": {"x/y": "1"}}), &patch), Ok(after));
    }

    #[test]
    fn an_operation_that_is_not_possible_is_named() {
        for operation in [
            json!({"op": "test", "path": "/args/0", "value": "b"}),
            json!({"op": "add", "path": "/args/2", "value": "b"}),
            json!({"op": "add", "path": "/no/where", "value": "b"}),
            json!({"op": "add", "path": "args", "value": "b"}),
            json!({"op": "add", "path": "/args/0"}),
            json!({"op": "replace", "path": "/args/1", "value": "b"}),
            json!({"op": "remove", "path": "/args/1"}),
            json!({"op": "guess", "path": "/args"}),
            json!(7),
        ] {
            let refused = apply(json!({"args": ["a"]}), &json!([operation])).unwrap_err();
            assert!(refused.starts_with("operation 1: "), "{refused}");
        }
    }
}
