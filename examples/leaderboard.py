"""Leaderboard: a ranking that stays current under concurrent score updates.

A sorted set ranks players by points. The weekly and all-time boards are updated in one
transaction, and ZUNIONSTORE combines the weekly boards into a season.

Run: make run   (in another terminal)
     target/python/bin/python examples/leaderboard.py [host:port]
"""

import random
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

from connect import connect

# The hash tag puts all boards of the game in one slot.
GAME = "example:board:{chess}"
PLAYERS = [f"player{number:02}" for number in range(40)]


class Leaderboard:
    def __init__(self, client):
        self.client = client

    def score(self, week, player, points):
        transaction = self.client.pipeline(transaction=True)
        transaction.zincrby(f"{GAME}:week:{week}", points, player)
        transaction.zincrby(f"{GAME}:all-time", points, player)
        transaction.execute()

    def top(self, board, count):
        return self.client.zrange(f"{GAME}:{board}", 0, count - 1, desc=True, withscores=True)

    def rank(self, board, player):
        """Returns the 1-based rank, or None if the player has no score."""
        index = self.client.zrevrank(f"{GAME}:{board}", player)
        return None if index is None else index + 1

    def around(self, board, player, neighbours):
        """Returns the player and up to `neighbours` players on each side."""
        rank = self.rank(board, player)
        first = max(rank - 1 - neighbours, 0)
        last = rank - 1 + neighbours
        return self.client.zrange(f"{GAME}:{board}", first, last, desc=True)

    def make_season(self, weeks):
        self.client.zunionstore(f"{GAME}:season", [f"{GAME}:week:{week}" for week in weeks])


def ranking(points):
    """Returns the expected order: by points and then by name, both descending."""
    return sorted(points.items(), key=lambda entry: (entry[1], entry[0]), reverse=True)


def main():
    board = Leaderboard(connect())
    weeks = [1, 2]
    boards = [f"week:{week}" for week in weeks] + ["all-time", "season"]
    board.client.delete(*[f"{GAME}:{name}" for name in boards])

    rng = random.Random(1)
    games = [(rng.choice(weeks), rng.choice(PLAYERS), rng.randint(1, 50)) for _ in range(1_000)]
    with ThreadPoolExecutor(10) as pool:
        list(pool.map(lambda game: board.score(*game), games))

    expected = {name: Counter() for name in boards}
    for week, player, points in games:
        for name in (f"week:{week}", "all-time", "season"):
            expected[name][player] += points
    board.make_season(weeks)
    for name in boards:
        actual = [tuple(entry) for entry in board.top(name, len(PLAYERS))]
        assert actual == ranking(expected[name]), name

    order = [player for player, _ in ranking(expected["all-time"])]
    assert board.rank("all-time", order[9]) == 10
    assert board.rank("all-time", "unknown") is None
    assert board.around("all-time", order[9], 2) == order[7:12]
    assert board.around("all-time", order[0], 2) == order[0:3]

    best, points = board.top("all-time", 1)[0]
    print(f"leaderboard: {len(games)} games ranked; {best} leads with {points:.0f} points")


if __name__ == "__main__":
    main()
