"""The command line, built with click. A command usually asks the running agent through its local API.

`commands.COMMANDS` lists the commands. Each one is in the module with its name, which is imported only when the command
is chosen. A command returns a `shared.result.Result`, and `shared.render` prints it.
"""
