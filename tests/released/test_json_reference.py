"""docs/reference/json.md has all commands, and the fields that they print. test_state.py tries a real agent."""

from scripts.json_reference import OUTPUTS
from scripts.reference import leaves
from tests.released.offers import unlike_the_reference

WITH_JSON = {
    context.command_path.removeprefix("weavemesh "): context.command for context in leaves() if context.command.has_json
}


def test_it_has_each_command_with_json_and_each_of_its_choices():
    for name, command in WITH_JSON.items():
        choices = [choice for parameter in command.params for choice in getattr(parameter.type, "choices", ())]
        forms = [f"{name} {choice}".removesuffix(" new") for choice in choices] or [name]
        assert set(forms) <= set(OUTPUTS), "add it to scripts/json_reference.py"


def test_it_has_no_other_commands():
    assert [form for form in OUTPUTS if form not in WITH_JSON and form.split()[0] not in WITH_JSON] == []


def test_a_new_a_changed_and_a_missing_field_are_found():
    printed = {"answer": "object", "answer.version": "number", "answer.colour": "string"}
    assert unlike_the_reference({"version": printed}) == [
        "`answer.version` of `version` is number, but in the reference string",
        "`answer.colour` of `version` is string, but in the reference not documented",
        "`version` has no `answer.python`",
    ]
