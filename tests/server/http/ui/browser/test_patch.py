"""`patch` updates the page in place, so that what the user is doing survives an update."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import pytest

if TYPE_CHECKING:
    from playwright.sync_api import Page

    from tests.server.http.ui.browser.conftest import Tab


@pytest.fixture(scope="module")
def page(shared_tab: Tab) -> Page:
    return shared_tab.open()


def run(page: Page, body: str) -> Any:
    """``body`` sees the functions of dom.js, and an empty element on the page as root."""
    return page.evaluate(f"""async () => {{
      const {{ h, keep, patch }} = await import("/page/js/dom.js");
      const root = document.body.appendChild(h("div"));
      try {{ {body} }} finally {{ root.remove(); }}
    }}""")


def test_a_focused_button_stays_with_its_row_in_any_order_and_gets_the_new_handler(
    page: Page,
) -> None:
    body = """
      const clicks = [];
      const row = (key, order) =>
        h("p", { "data-key": key }, h("button", { onclick: () => clicks.push(key + order) }, key));
      const draw = order => patch(root, [...order].map(key => row(key, order))).textContent;
      draw("abc");
      root.children[1].firstChild.focus();
      return [["bca", "cab", "xbyc", "cyxb", "ac"].map(order => {
        const shown = draw(order);
        document.activeElement.click();
        return shown === order;
      }), clicks];
    """
    assert run(page, body) == [[True] * 5, ["bbca", "bcab", "bxbyc", "bcyxb"]]


def test_entered_text_a_selection_and_a_kept_element_survive(page: Page) -> None:
    body = """
      const lasting = h("input");
      const draw = (number, problem) => patch(root,
        problem && h("div.problem", {}, problem),
        h("div.box", { title: problem }, h("b", {}, "name"), number, h("input"), keep(lasting)));
      draw(1, "failed");
      root.querySelector("input").value = "typed";
      lasting.focus();
      draw(2);
      const isFocused = document.activeElement === lasting;
      getSelection().selectAllChildren(root.querySelector("b"));
      draw(3);
      return [root.innerHTML, root.querySelector("input").value, isFocused, `${getSelection()}`];
    """
    html = '<div class="box"><b>name</b>3<input><input></div>'
    assert run(page, body) == [html, "typed", True, "name"]
