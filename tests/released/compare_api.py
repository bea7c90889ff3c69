#!/usr/bin/env python3
"""Compares the public items of two versions of a crate, with the types in their signatures.

cargo-semver-checks does not see a changed type of a field, a parameter or a result. This program does.
It reads rustdoc's JSON with private items, as `.ci/semver` makes it.

A type may move if it keeps its public paths. A type that users can reach but not import is written
`~Name`, and must keep that name. The exit status is 1 if an item is missing or changed, or if a
private type is in a public signature. New items are only listed.
"""

import argparse
import json
import sys
from collections.abc import Iterable
from pathlib import Path
from typing import Any

Json = Any

AUTO_TRAITS = ("Send", "Sync", "Unpin", "UnwindSafe", "RefUnwindSafe")
UNSTABLE_TRAITS = ("Freeze", "UnsafeUnpin")
# No program can name these, so none can match the first, and no function returns the second.
OPAQUE_TYPES = ("~RequestError", "~CheckKey")


def kind_of(value: Json) -> tuple[str, Json]:
    """The variant and the contents of one of rustdoc's enums."""
    return (value, None) if isinstance(value, str) else next(iter(value.items()))


def listed(parts: Iterable[str], before: str = "", after: str = "", between: str = ", ") -> str:
    text = between.join(part for part in parts if part)
    return before + text + after if text else ""


class Api:
    """`facts` has one line of text for each thing that a user of the crate can rely on."""

    def __init__(self, file: Path, older: "Api | None" = None) -> None:
        document = json.loads(file.read_text())
        self.items = {int(key): item for key, item in document["index"].items() if item["crate_id"] == 0}
        self.definitions = {int(key): "::".join(it["path"]) for key, it in document["paths"].items()}
        self.facts: dict[str, str] = {}
        self.leaks: set[str] = set()
        self.names: dict[int, str] = {}
        self.mentioned: set[int] = set()
        self.substitutes: dict[str, str] = {}

        paths: dict[int, list[str]] = {}
        self.find_paths(document["root"], self.items[document["root"]]["name"], paths)
        older_names = set(older.names.values()) if older else set()
        for key, found in paths.items():
            self.names[key] = min(found, key=lambda path: (path not in older_names, len(path), path))
            self.facts |= {path: f"the same as {self.names[key]}" for path in found}
        self.describe_reachable(set(paths))

    def find_paths(self, module: int, prefix: str, paths: dict[int, list[str]]) -> None:
        for key in self.items[module]["inner"]["module"]["items"]:
            item = self.items[key]
            kind, inner = kind_of(item["inner"])
            if item["visibility"] != "public":
                continue
            target, name = (inner["id"], inner["name"]) if kind == "use" else (key, item["name"])
            if target not in self.items:
                self.facts[f"{prefix}::{name}"] = f"the same as {self.definitions[target]}"
            elif kind == "use" and inner["is_glob"]:
                self.find_paths(target, prefix, paths)
            else:
                paths.setdefault(target, []).append(f"{prefix}::{name}")
                if "module" in self.items[target]["inner"]:
                    self.find_paths(target, f"{prefix}::{name}", paths)

    def describe_reachable(self, pending: set[int]) -> None:
        """Describes these items, then the types that their signatures mention, and so on."""
        impls = [it["inner"]["impl"] for it in self.items.values() if "impl" in it["inner"]]
        impls = [it for it in impls if it["blanket_impl"] is None and not it["is_negative"]]
        reachable: set[int] = set()
        while pending:
            reachable |= pending
            self.mentioned = set()
            for key in sorted(pending):
                self.describe(self.name(key), self.items[key])
            impls = [it for it in impls if not self.describe_impl(it, reachable)]
            pending = self.mentioned - reachable
        self.leaks = {self.name(key) for key in reachable if self.items[key]["visibility"] != "public"}

    def name(self, key: int) -> str:
        if key not in self.items:
            return self.definitions[key]
        self.mentioned.add(key)
        return self.names.get(key) or "~" + str(self.items[key]["name"])

    def add(self, name: str, fact: str) -> None:
        # Types that cannot be imported may share a name, and so may methods of different impls.
        known = self.facts.get(name, "the same as")
        others = [] if known.startswith("the same as") else known.split(" | ")
        self.facts[name] = " | ".join(sorted({*others, fact}))

    def describe(self, name: str, item: Json, context: str = "") -> None:
        kind, inner = kind_of(item["inner"])
        generics = self.generics(inner["generics"]) if isinstance(inner, dict) and "generics" in inner else ""
        if "non_exhaustive" in item["attrs"]:
            generics += " non_exhaustive"
        details = ""
        if kind in ("struct", "enum", "trait"):
            self.substitutes = {} if kind == "trait" else {"Self": name}
        if kind == "struct":
            details = self.fields(name, inner["kind"])
        elif kind == "enum":
            variants = [self.items[key] for key in inner["variants"]]
            details = listed((it["name"] for it in variants), "{ ", " }")
            for variant in variants:
                self.describe(f"{name}::{variant['name']}", variant)
        elif kind == "variant":
            details = self.fields(name, inner["kind"]) + (inner["discriminant"] or {}).get("value", "")
        elif kind == "trait":
            members = [self.items[key] for key in inner["items"]]
            required = sorted(it["name"] for it in members if not kind_of(it["inner"])[1].get("has_body"))
            details = f"{self.bounds(inner['bounds'])} {required} dyn={inner['is_dyn_compatible']}"
            for member in members:
                self.describe(f"{name}::{member['name']}", member)
        elif kind == "function":
            words = [word for word in ("const", "unsafe", "async") if inner["header"][f"is_{word}"]]
            details = self.signature(inner["sig"]) + listed(words, " ")
        elif kind in ("constant", "static", "type_alias", "assoc_const", "assoc_type"):
            details = self.type(inner["type"]) + self.bounds(inner.get("bounds", []))
        elif kind not in ("module", "macro"):
            raise NotImplementedError(f"{name} is a {kind}")
        self.add(name, listed([context, kind + generics, details], between=" "))

    def fields(self, owner: str, shape: Json) -> str:
        """Adds the public fields. The result tells how a literal or a pattern is written."""
        kind, inner = kind_of(shape)
        fields = [self.items[key] for key in (inner["fields"] if isinstance(inner, dict) else inner or [])]
        public = [it for it in fields if it["visibility"] in ("public", "default")]
        for field in public:
            self.add(f"{owner}.{field['name']}", self.type(field["inner"]["struct_field"]))
        if len(public) < len(fields):
            return "with private fields"
        return kind + listed(sorted(it["name"] for it in public), " { ", " }")

    def describe_impl(self, impl: Json, reachable: set[int]) -> bool:
        """Returns false, and adds nothing, if the impl is about a type or trait that users cannot reach."""
        before, self.mentioned = self.mentioned, set()
        self.substitutes = {}
        owner = self.type(impl["for"])
        self.substitutes = {"Self": owner}
        trait = self.path(impl["trait"]) if impl["trait"] else None
        is_reachable, self.mentioned = self.mentioned <= reachable, before
        members = [self.items[key] for key in impl["items"]]
        if is_reachable and trait is None:
            context = listed([self.generics(impl["generics"])], "in impl", f" {owner}:")
            for member in members:
                if member["visibility"] == "public":
                    self.describe(f"{owner.split('<')[0]}::{member['name']}", member, context)
        elif is_reachable and trait and not trait.endswith(UNSTABLE_TRAITS):
            self.add(f"{owner}: {trait}", "impl" + self.generics(impl["generics"]))
            for member in members:
                if "assoc_type" in member["inner"]:
                    self.describe(f"<{owner} as {trait}>::{member['name']}", member)
        self.substitutes = {}
        return is_reachable

    def type(self, value: Json) -> str:
        kind, inner = kind_of(value or "nothing")
        match kind:
            case "nothing":
                return ""
            case "primitive" | "generic":
                return self.substitutes.get(inner, str(inner))
            case "resolved_path":
                return self.path(inner)
            case "tuple":
                return f"({listed(map(self.type, inner))})"
            case "slice":
                return f"[{self.type(inner)}]"
            case "array":
                return f"[{self.type(inner['type'])}; {inner['len']}]"
            case "borrowed_ref" | "raw_pointer":
                words = [self.lifetime(inner.get("lifetime")), "mut" if inner["is_mutable"] else ""]
                sign = "&" if kind == "borrowed_ref" else "*"
                return sign + listed(words, after=" ", between=" ") + self.type(inner["type"])
            case "impl_trait":
                return "impl " + self.bounds(inner)
            case "dyn_trait":
                traits = sorted(self.path(it["trait"]) for it in inner["traits"])
                return listed([*traits, self.lifetime(inner["lifetime"])], "dyn ", between=" + ")
            case "function_pointer":
                return "fn" + self.signature(inner["sig"])
            case "qualified_path":
                return f"<{self.type(inner['self_type'])}>::{inner['name']}"
        raise NotImplementedError(f"a type of the kind {kind}")

    def lifetime(self, name: str | None) -> str:
        return "" if name in (None, "'_") else self.substitutes.get(str(name), str(name))

    def path(self, path: Json) -> str:
        """A type or trait with its arguments. An alias is replaced by the type that it stands for."""
        kind, inner = kind_of(path["args"] or "nothing")
        if kind == "parenthesized":
            inputs = listed(map(self.type, inner["inputs"]))
            return f"{self.name(path['id'])}({inputs})" + listed([self.type(inner["output"])], " -> ")
        arguments = [self.term(it) for it in inner["args"]] if inner else []
        alias = self.items.get(path["id"], {"inner": {}})["inner"].get("type_alias")
        if alias:
            names = [it["name"] for it in alias["generics"]["params"]]
            outer, self.substitutes = self.substitutes, dict(zip(names, arguments, strict=False))
            text, self.substitutes = self.type(alias["type"]), outer
            return text
        for constraint in inner["constraints"] if inner else []:
            kind, binding = kind_of(constraint["binding"])
            text = self.term(binding) if kind == "equality" else self.bounds(binding)
            arguments.append(f"{constraint['name']} = {text}")
        return self.name(path["id"]) + listed(arguments, "<", ">")

    def term(self, value: Json) -> str:
        kind, inner = kind_of(value)
        if kind == "lifetime":
            return self.lifetime(inner)
        return self.type(inner) if kind == "type" else str(inner["expr"])

    def signature(self, signature: Json) -> str:
        inputs = (("self: " if name == "self" else "") + self.type(it) for name, it in signature["inputs"])
        return f"({listed(inputs)})" + listed([self.type(signature["output"])], " -> ")

    def bounds(self, bounds: Json) -> str:
        texts = []
        for kind, inner in map(kind_of, bounds):
            if kind == "trait_bound":
                texts.append(("?" if inner["modifier"] == "maybe" else "") + self.path(inner["trait"]))
            else:
                texts.append(inner if kind == "outlives" else f"use<{listed(it[1] for it in map(kind_of, inner))}>")
        return listed(sorted(texts), between=" + ")

    def generics(self, generics: Json) -> str:
        texts = []
        for parameter in generics["params"]:
            kind, inner = kind_of(parameter["kind"])
            if kind != "type":
                texts.append(parameter["name"] + listed(inner.get("outlives", []), ": "))
            elif not inner["is_synthetic"]:
                default = listed([self.type(inner["default"])], " = ")
                texts.append(parameter["name"] + listed([self.bounds(inner["bounds"])], ": ") + default)
        # The order of `where` clauses means nothing. For auto traits it follows from private fields.
        texts += sorted(
            f"{self.type(inner['type'])}: {self.bounds(inner['bounds'])}" if kind == "bound_predicate" else str(inner)
            for kind, inner in map(kind_of, generics["where_predicates"])
        )
        return listed(texts, "<", ">")


def compare(old: Api, new: Api) -> bool:
    """Prints the differences. Returns whether code that uses `old` still compiles."""
    broken = []
    for name, fact in sorted(old.facts.items()):
        if name in OPAQUE_TYPES or (name.startswith(OPAQUE_TYPES) and fact != "impl"):
            continue
        if name not in new.facts:
            broken.append(f"missing  {name}\n    was  {fact}")
        elif new.facts[name] != fact:
            broken.append(f"changed  {name}\n    was  {fact}\n    is   {new.facts[name]}")
    broken += [f"private  {name} is in a public signature" for name in sorted(new.leaks - old.leaks)]
    added = [name for name in sorted(new.facts.keys() - old.facts.keys()) if not name.endswith(AUTO_TRAITS)]
    for line in [f"new      {name}  {new.facts[name]}" for name in added] + broken:
        print(line)
    print(f"{len(old.facts)} facts compared: {len(broken)} broken, {len(added)} new")
    return not broken


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("old", type=Path)
    choice = parser.add_mutually_exclusive_group(required=True)
    choice.add_argument("new", type=Path, nargs="?")
    choice.add_argument("--list", metavar="TEXT", help="print the items of OLD that mention TEXT")
    arguments = parser.parse_args()
    old = Api(arguments.old)
    if arguments.new:
        return 0 if compare(old, Api(arguments.new, old)) else 1
    for name, fact in sorted(old.facts.items()):
        if arguments.list in f"{name}  {fact}" and not name.endswith(AUTO_TRAITS):
            print(f"{name}  {fact}")
    return 0


if __name__ == "__main__":
    sys.exit(main())
