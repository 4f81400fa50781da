"""A reply that arrives after the user has left its view has no effect."""

from __future__ import annotations

from tests.server.http.ui.browser.signing_in import sign_in

HOLD = """{
  // A held reply ignores its abort signal, as one does that has already arrived.
  const real = window.fetch;
  Object.assign(window, { held: [], requests: 0, pattern: null });
  window.fetch = async (url, options) => {
    window.requests += 1;
    if (!window.pattern || !url.includes(window.pattern)) return real(url, options);
    const { held } = window;
    const reply = await real(url, { ...options, signal: null });
    const text = await reply.text();
    if (await new Promise((release) => held.push(release))) throw new TypeError("lost");
    return { ok: reply.ok, status: reply.status, text: async () => text };
  };
}"""
RELEASE = """async (fails) => {
  // Only microtasks run meanwhile, so no timer or live update can be mistaken for an effect.
  let changes = 0;
  const observer = new MutationObserver((records) => (changes += records.length));
  observer.observe(document, { subtree: true, childList: true, attributes: true });
  const [before, hash] = [requests, location.hash];
  for (const release of held.splice(0)) release(fails);
  for (let turn = 0; turn < 200; turn++) await null;
  observer.disconnect();
  return changes > 0 || requests !== before || location.hash !== hash;
}"""
GO = """(hash) => location.hash === hash || new Promise((resolve) => {
  addEventListener("hashchange", () => resolve(), { once: true });
  location.hash = hash;
})"""
TABS = {
    "Value": "nodes/late/a",
    "Details": "watchers",
    "History": "history",
    "Deleted": "deleted",
    "Access": "acl",
    "Search": "search",
    "Size": "usage",
}
VIEWS = {"Tree": "children", "Services": "locks", "Sessions": "sessions", "Cluster": "samples"}
ELSEWHERE = "#/tree/late/b?tab=value"


def hold(page, route):
    """Hold back the replies to requests for this route from now on."""
    page.evaluate("route => { pattern = `/v1/${route}`; held = []; }", route)


def wait_held(page):
    """Wait until a reply is held back, and let later requests pass."""
    page.wait_for_function("() => held.length")
    page.evaluate("pattern = null")


def has_effect(page, leave_to, *, fails=False):
    """Whether the held replies change the page or cause requests."""
    wait_held(page)
    page.evaluate(GO, leave_to)
    return page.evaluate(RELEASE, fails)


def test_a_late_reply_has_no_effect_after_leaving_any_tab_or_view(tab, client):
    """A new tab or view fails this test until it is listed in TABS or VIEWS."""
    for name in "ab":
        client.create(f"/late/{name}", b"value", make_parents=True)
    tab.page.add_init_script(HOLD)
    page = tab.open(ELSEWHERE)
    assert page.get_by_role("tab").all_inner_texts() == list(TABS)
    assert page.locator("nav.views a").all_inner_texts() == list(VIEWS)

    for name, route in TABS.items():
        here = f"#/tree/late/a?tab={name.lower()}"
        other_tab = [] if name == "Value" else ["#/tree/late/a?tab=value"]
        for leave_to in (here, ELSEWHERE, *other_tab):
            for fails in (False, True) if leave_to != here else (True,):
                page.evaluate(GO, ELSEWHERE)
                hold(page, route)
                page.evaluate(GO, here)
                page.locator(".node-summary").wait_for(
                    state="detached" if name == "Value" else "visible"
                )
                if name == "Search":
                    page.get_by_label("Text to find").fill("value")
                    page.keyboard.press("Enter")
                elif name == "Size":
                    page.get_by_role("button", name="Rescan").click()
                if leave_to == here:  # The probe does notice a reply that is drawn.
                    while not page.evaluate(RELEASE, fails):
                        page.wait_for_timeout(10)
                    page.evaluate("pattern = null")
                else:
                    assert not has_effect(page, leave_to, fails=fails), (name, leave_to)

    for name, route in VIEWS.items():
        here, away = f"#/{name.lower()}", "#/cluster" if name == "Tree" else ELSEWHERE
        for fails in (False, True):
            page.evaluate(GO, away)
            hold(page, route)
            page.evaluate(GO, here)
            wait_held(page)
            page.evaluate(GO, away)
            # Coming back puts the view's elements on display again, where a change would be seen.
            assert not has_effect(page, here, fails=fails), name


def test_a_late_reply_opens_no_dialog_after_the_user_switched_tabs(tab, client):
    client.create("/later")
    tab.page.add_init_script(HOLD)
    page = tab.open("#/tree/later?tab=access")
    sign_in(page)
    page.get_by_role("button", name="Edit ACL").wait_for()
    hold(page, "acl")
    page.get_by_role("button", name="Edit ACL").click()
    assert not has_effect(page, "#/tree/later?tab=history")
