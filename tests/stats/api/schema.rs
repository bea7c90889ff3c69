//! Checks a value against a JSON schema, as far as the OpenAPI document uses JSON Schema. An unknown
//! keyword is a panic, so that no rule goes unchecked. A crate for this would be the slowest
//! dependency to compile.

use serde_json::{Value, json};

/// Every rule of `schema` that `value` breaks. References point into `document`.
pub fn violations(document: &Value, schema: &Value, value: &Value) -> Vec<String> {
    let mut found = Vec::new();
    let fields = || value.as_object().into_iter().flatten();
    for (keyword, rule) in schema.as_object().expect("a schema is an object") {
        let list = || rule.as_array().unwrap().iter();
        let mut fits = |schema: &Value, value: &Value| {
            let inner = violations(document, schema, value);
            found.extend_from_slice(&inner);
            inner.is_empty()
        };
        let holds = match keyword.as_str() {
            "description" | "example" | "format" => true, // annotations
            "$ref" => fits(
                document.pointer(&rule.as_str().unwrap()[1..]).unwrap(),
                value,
            ),
            "type" if rule.is_array() => list().any(|name| has_type(value, name)),
            "type" => has_type(value, rule),
            "enum" => list().any(|allowed| allowed == value),
            "minimum" => !value.is_number() || value.as_f64() >= rule.as_f64(),
            "allOf" => list().all(|it| fits(it, value)),
            "oneOf" => {
                list()
                    .filter(|it| violations(document, it, value).is_empty())
                    .count()
                    == 1
            }
            "items" => value
                .as_array()
                .into_iter()
                .flatten()
                .all(|item| fits(rule, item)),
            "required" => {
                !value.is_object() || list().all(|name| value.get(name.as_str().unwrap()).is_some())
            }
            "properties" => {
                fields().all(|(name, field)| rule.get(name).is_none_or(|it| fits(it, field)))
            }
            "additionalProperties" => fields()
                .all(|(name, field)| schema["properties"].get(name).is_some() || fits(rule, field)),
            "propertyNames" => fields().all(|(name, _)| fits(rule, &json!(name))),
            _ => panic!("add the keyword {keyword} here"),
        };
        if !holds {
            found.push(format!("{value} breaks {keyword}: {rule}"));
        }
    }
    found
}

fn has_type(value: &Value, name: &Value) -> bool {
    match value {
        Value::Null => name == "null",
        Value::Bool(_) => name == "boolean",
        Value::Number(number) => name == "number" || name == "integer" && !number.is_f64(),
        Value::String(_) => name == "string",
        Value::Array(_) => name == "array",
        Value::Object(_) => name == "object",
    }
}

#[test]
fn each_keyword_accepts_a_right_value_and_rejects_a_wrong_one() {
    let text = json!({"type": "string"});
    let document = json!({"text": text});
    let cases = json!([
        [{"$ref": "#/text"}, "a", 1],
        [{"type": "integer"}, 1, 1.5],
        [{"type": ["number", "null"]}, null, true],
        [{"enum": ["a"]}, "a", "b"],
        [{"minimum": 0}, 0, -1],
        [{"oneOf": [text, {"type": "null"}]}, "a", 1],
        [{"allOf": [{}, text]}, "a", 1],
        [{"oneOf": [text, {}]}, 1, "a"],
        [{"items": text}, ["a"], ["a", 1]],
        [{"required": ["a"]}, {"a": null}, {"b": 1}],
        [{"properties": {"a": text}}, {"a": "a", "b": 1}, {"a": 1}],
        [{"properties": {"a": {}}, "additionalProperties": text}, {"a": 1}, {"b": 1}],
        [{"propertyNames": {"enum": ["a"]}}, {"a": 1}, {"b": 1}],
    ]);
    for case in cases.as_array().unwrap() {
        let fits = |value| violations(&document, &case[0], value).is_empty();
        assert!(fits(&case[1]) && !fits(&case[2]), "{case}");
    }
}
