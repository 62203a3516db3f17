"""Users and what they may do: the language of rules, and the judgement of a request."""
