"""Reads [SCHEMA, [TOML, ...]] as JSON, and prints for each text its error or null."""

import json
import sys
import tomllib

import jsonschema  # type: ignore

schema, texts = json.load(sys.stdin)
jsonschema.Draft7Validator.check_schema(schema)
validator = jsonschema.Draft7Validator(schema)
errors = [next(validator.iter_errors(tomllib.loads(text)), None) for text in texts]
json.dump([error and f"{error.json_path}: {error.message}" for error in errors], sys.stdout)
