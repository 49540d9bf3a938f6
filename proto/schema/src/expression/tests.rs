//! Tests of the CEL libraries and limits.

use serde_json::json;

use super::*;

fn evaluate(source: &str) -> Result<bool, ExpressionError> {
    let input = json!({"text": "a".repeat(100_000), "max-age": 1, "namespace": "n"});
    Expression::compile(source, &["input"])?.is_true(&[("input", &input)])
}

#[test]
fn the_kubernetes_libraries_are_available() {
    let conditions = [
        "'pod-12-7'.findAll('[0-9]+') == ['12', '7'] && 'ab'.find('x') == ''",
        "'a.b.c'.split('.', 2) == ['a', 'b.c'] && 'ab'.split('') == ['a', 'b']",
        "['a', 'b'].join('-').upperAscii().replace('-', '') == 'AB'",
        "'äbäb'.indexOf('b', 2) == 3 && 'äbäb'.lastIndexOf('b', 2) == 1",
        "'%d of %s'.format([1, strings.quote('a')]) == '1 of \"a\"'",
        "[3, 1, 3].distinct().sort().isSorted() && [3, 1].sum() == 4 && [3, 1].min() == 1",
        "[1, 2].sortBy(x, -x).first().value() == 2 && lists.range(2) == [0, 1]",
        "sets.equivalent([1, 2], [2, 1, 1]) && !sets.intersects([1], [2])",
        "[5, 6].all(i, v, v == i + 5) && {'a': 1}.existsOne(k, v, k == 'a' && v == 1)",
        "{'a': 1, 'b': 2}.transformMap(k, v, v > 1, v * 2) == {'b': 4}",
        "[7, 8].transformList(i, v, i + v) == [7, 9]",
        "url('https://[::1]:80/a?k=v').getHostname() == '::1' && !isURL('a/b')",
        "url('/a?k=1&k=2').getQuery() == {'k': ['1', '2']}",
        "cidr('192.0.2.9/24').masked() == cidr('192.0.2.0/24') && ip('::1').isLoopback()",
        "cidr('192.0.2.0/24').containsIP('192.0.2.1') && !isIP('192.0.2.01')",
        "quantity('1.5Ki').add(1).asInteger() == 1537 && quantity('100m') == quantity('1e-1')",
        "quantity('1G').isLessThan(quantity('1Gi')) && !isQuantity('1GB')",
        "semver('v1.10', true).isGreaterThan(semver('1.9.0')) && !isSemver('1.0')",
        "!format.dns1123Label().validate('a-b').hasValue()",
        "format.named('uuid').value().validate('a').hasValue()",
        "timestamp('2026-01-01T00:00:00Z') + duration('1h') > timestamp('2026-01-01T00:59:00Z')",
        "input.?missing.orValue(2) == 2 && optional.of(1).optMap(x, x + 1).value() == 2",
        "input.max__dash__age == 1 && input.?__namespace__.hasValue() && input.namespace == 'n'",
        "type(input.text) == string && 1 < 1.5",
    ];
    let results = conditions.map(|source| (source, evaluate(source)));
    let failures: Vec<_> = results.iter().filter(|(_, result)| *result != Ok(true)).collect();
    assert!(failures.is_empty(), "{failures:#?}");
}

#[test]
fn a_costly_call_fails_before_it_does_the_work() {
    for source in [
        "input.text.replace('a', input.text) != ''",
        "input.text.split('').join(input.text) != ''",
        "lists.range(1000000000).size() > 0",
        "lists.range(10000).distinct().size() > 0",
        "input.text.matches(input.text) || true",
    ] {
        assert_eq!(evaluate(source), Err(ExpressionError::TooCostly), "{source}");
    }
}

#[test]
fn the_deepest_expression_fits_on_the_stack_and_a_deeper_one_is_refused() {
    let chain = |calls| format!("'a'{} == 'a'", ".replace('b', 'c')".repeat(calls));
    assert_eq!(evaluate(&chain(parse::DEPTH_MAX - 2)), Ok(true));
    for source in [chain(parse::DEPTH_MAX), "(".repeat(2000), "1+".repeat(8000) + "1"] {
        assert!(matches!(evaluate(&source), Err(ExpressionError::Compile(_))));
    }
}
