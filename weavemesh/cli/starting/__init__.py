"""The steps of `weavemesh up`, one module for each way in which the agent can be started or found."""
