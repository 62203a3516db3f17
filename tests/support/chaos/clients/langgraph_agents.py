"""LangGraph agents for tests/chaos/agents.py. Each knows what its saver and store must answer."""

import math
import operator
import sys
import threading
from typing import Annotated, TypedDict

from langgraph.checkpoint.redis import RedisSaver
from langgraph.graph import START, StateGraph
from langgraph.store.redis import RedisStore
from recording import URL, repeat

TURNS_PER_THREAD = 3
# The input, the start and the two nodes.
CHECKPOINTS_PER_TURN = 4
NOTES_KEPT = 4


class State(TypedDict):
    user: str
    turn: int
    turns: Annotated[list[int], operator.add]


def embed(texts):
    """Place numbers on a circle, so that close numbers have close vectors."""
    return [[math.cos(int(text) / 5), math.sin(int(text) / 5)] for text in texts]


def expect(what, found, wanted):
    assert found == wanted, f"{what}: expected {wanted}, got {found}"


def remember(state, runtime):
    store, user, turn = runtime.store, state["user"], state["turn"]
    last = store.get((user, "profile"), "last")
    expect("previous turn", last.value["turn"] if last else 0, turn - 1)
    # The store searches for the item that it replaces, so a stale answer would leave two.
    store.put((user, "profile"), "last", {"turn": turn}, index=False)
    store.put((user, "notes"), str(turn), {"text": str(turn)})
    store.delete((user, "notes"), str(turn - NOTES_KEPT))


def recall(state, runtime):
    store, user, turn = runtime.store, state["user"], state["turn"]
    kept = list(range(turn, 0, -1)[:NOTES_KEPT])
    expect("profile", [one.value for one in store.search((user, "profile"))], [{"turn": turn}])
    expect("notes", sorted(int(one.key) for one in store.search((user, "notes"))), kept[::-1])
    nearest = store.search((user, "notes"), query=str(turn), limit=2)
    expect("nearest notes", [int(one.key) for one in nearest], kept[:2])
    return {"turns": [turn]}


def converse(agent, user):
    def take_turn(turn):
        first = turn - (turn - 1) % TURNS_PER_THREAD
        thread = {"configurable": {"thread_id": f"{user}-{first}"}}
        turns = list(range(first, turn + 1))
        expect("state", agent.invoke({"user": user, "turn": turn}, thread)["turns"], turns)
        steps = sorted(one.metadata["step"] + 1 for one in agent.get_state_history(thread))
        expect("checkpoints", steps, list(range(CHECKPOINTS_PER_TURN * len(turns))))

    repeat(user, take_turn)


if __name__ == "__main__":
    index = {"dims": 2, "embed": embed, "fields": ["text"]}
    with (
        RedisSaver.from_conn_string(URL) as saver,
        RedisStore.from_conn_string(URL, index=index) as store,
    ):
        saver.setup()
        store.setup()
        graph = StateGraph(State).add_sequence([remember, recall]).add_edge(START, "remember")
        for name in sys.argv[1:]:
            converse(graph.compile(checkpointer=saver, store=store), name)
        threading.Event().wait()
