"""The command line. A command usually asks the running agent through its local API.

Each command is the module with its name: `weavemesh rotate-key` is `rotate_key.py`. No list names them. The module has

- a docstring whose first line is the summary in the help, and whose line `Group: …` names one of `parser.GROUPS`,
- `declare(command)`, which adds the arguments and names the function to run (`shared.command.Command`).

At its top it loads no library but msgspec, because `setup.py` imports it to write the manual page.
"""
