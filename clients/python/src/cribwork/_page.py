"""The items of one response, which a scan or a feed delivers one at a time.

An exception may interrupt a consumer at any line. Its whole progress is therefore its current page and that page's
count of items taken. It builds the next page without a side effect, and moves to it with one assignment.
"""

from collections.abc import Callable, Sequence


class Page[T]:
    def __init__(self, items: Sequence[T]) -> None:
        self.items = items
        self.taken = 0

    @property
    def has_more(self) -> bool:
        return self.taken < len(self.items)

    def take[Result](self, convert: Callable[[T], Result]) -> Result:
        """Return what `convert` makes of the next item. After an exception, that item is still the next.

        Each function between this one and the user's code must return the result in the statement that gets it.
        """
        index = self.taken
        result = convert(self.items[index])
        try:
            self.taken = index + 1
            return result
        except BaseException:
            self.taken = index
            raise
