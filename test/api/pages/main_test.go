// Package pages uses the web pages of real agents in a real browser.
package pages

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/chromedp/cdproto/network"
	"github.com/chromedp/cdproto/page"
	"github.com/chromedp/cdproto/runtime"
	"github.com/chromedp/chromedp"

	"lictor/test/harness"
)

func TestMain(m *testing.M) {
	flag.Parse()
	code := harness.Main(m)
	stopChromium()
	os.Exit(code)
}

var stopChromium = func() {}

// proxyName is the name of the proxy in the guide. The browser finds it at proxyAddress.
const proxyName, proxyAddress = "consul.example.com", "127.0.0.80"

// chromium starts the browser that all tests share.
var chromium = sync.OnceValues(func() (context.Context, error) {
	path, err := exec.LookPath("chromium")
	if err != nil {
		return nil, err
	}
	allocator, stop := chromedp.NewExecAllocator(context.Background(), append(slices.Clone(chromedp.DefaultExecAllocatorOptions[:]),
		chromedp.ExecPath(path), chromedp.NoSandbox, chromedp.DisableGPU, chromedp.WindowSize(1280, 1000), chromedp.WSURLReadTimeout(harness.Patience),
		chromedp.IgnoreCertErrors, chromedp.Flag("no-proxy-server", true), chromedp.Flag("host-resolver-rules", "MAP "+proxyName+" "+proxyAddress))...)
	ctx, cancel := chromedp.NewContext(allocator)
	stopChromium = func() { cancel(); stop() }
	return ctx, chromedp.Do(ctx) // starts the browser, which lives as long as this context
})

type keys = map[string]any

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func poll(t testing.TB, what string, ok func() error) {
	t.Helper()
	must(t, harness.Poll(what, ok))
}

func config(t testing.TB, a *harness.Agent, all keys) {
	t.Helper()
	b, err := json.Marshal(all)
	must(t, err)
	must(t, a.Config(map[string][]byte{"agent.json": b}))
}

func cluster(t testing.TB) *harness.Cluster {
	t.Helper()
	c := harness.New(t, t.TempDir())
	c.CheckAtEnd()
	return c
}

// browser is a tab without the cookies of the others. It has only seen the pages of one agent.
type browser struct {
	t    testing.TB
	ctx  context.Context
	root string // address of the agent
	path string // of the front page

	mu    sync.Mutex // guards wrong
	wrong []string   // what no page may cause
}

// open opens a tab. At the end of the test, it must not have run a stranger's script, shown an error in its console
// or asked anybody but the agent.
func open(t testing.TB, a *harness.Agent) *browser {
	t.Helper()
	return openAt(t, "http://"+a.Addr(harness.HTTPPort))
}

// openAt is open for the address of a proxy.
func openAt(t testing.TB, root string) *browser {
	t.Helper()
	harness.Long(t)
	ctx, err := chromium()
	if errors.Is(err, exec.ErrNotFound) {
		t.Skip("there is no Chromium on this machine: install the package chromium to test the web pages")
	}
	must(t, err)
	b := &browser{t: t, root: root, path: "/ui/"}
	var cancel context.CancelFunc
	b.ctx, cancel = chromedp.NewContext(ctx, chromedp.WithNewBrowserContext(), chromedp.WithListener(func(ev any) {
		switch ev := ev.(type) {
		case *network.EventRequestWillBeSent:
			if !strings.HasPrefix(ev.Request.URL, b.root+"/") && !strings.HasPrefix(ev.Request.URL, "data:") {
				b.note("it asked for " + ev.Request.URL)
			}
		case *runtime.EventExceptionThrown:
			b.note(fmt.Sprintf("%s %+v", ev.ExceptionDetails.Text, ev.ExceptionDetails.Exception))
		case *page.EventJavascriptDialogOpening:
			b.note("it showed a dialog: " + ev.Message)
		}
	}))
	t.Cleanup(cancel)
	must(t, chromedp.Do(b.ctx)) // opens the tab, which lives as long as this context
	t.Cleanup(func() {
		b.mu.Lock()
		defer b.mu.Unlock()
		for _, what := range b.wrong {
			t.Errorf("the browser: %s", what)
		}
	})
	return b
}

func (b *browser) note(what string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.wrong = append(b.wrong, what)
}

func (b *browser) patient() (context.Context, context.CancelFunc) {
	return context.WithTimeout(b.ctx, 2*harness.Patience)
}

func (b *browser) do(actions ...chromedp.Action[chromedp.Void]) {
	b.t.Helper()
	ctx, cancel := b.patient()
	defer cancel()
	if err := chromedp.Do(ctx, actions...); err != nil {
		b.t.Fatalf("the browser: %v", err)
	}
}

// visit opens a page, such as "services". Chromium gives up if a network interface comes or goes meanwhile, as those of
// other tests do.
func (b *browser) visit(page string) {
	b.t.Helper()
	poll(b.t, "the page "+page, func() error {
		ctx, cancel := b.patient()
		defer cancel()
		return chromedp.Do(ctx, chromedp.Navigate(b.root+b.path+page))
	})
}

// text returns what somebody reads on the page. It fails while the browser goes from one page to the next.
func (b *browser) text() (string, error) {
	ctx, cancel := b.patient()
	defer cancel()
	return chromedp.Run(ctx, chromedp.Evaluate[string](`document.querySelector("main")?.innerText ?? ""`))
}

// eval returns the value of an expression in JavaScript.
func eval[T any](b *browser, expression string) T {
	b.t.Helper()
	ctx, cancel := b.patient()
	defer cancel()
	v, err := chromedp.Run(ctx, chromedp.Evaluate[T](expression))
	if err != nil {
		b.t.Fatalf("the browser: %v", err)
	}
	return v
}

// reads waits until the page has all these texts.
func (b *browser) reads(texts ...string) {
	b.t.Helper()
	poll(b.t, fmt.Sprintf("a page with %q", texts), func() error {
		shown, err := b.text()
		for _, text := range texts {
			if err == nil && !strings.Contains(shown, text) {
				err = fmt.Errorf("the page says:\n%s", shown)
			}
		}
		return err
	})
}

// gone waits until the page no longer has a text.
func (b *browser) gone(text string) {
	b.t.Helper()
	poll(b.t, fmt.Sprintf("a page without %q", text), func() error {
		shown, err := b.text()
		if err == nil && strings.Contains(shown, text) {
			err = fmt.Errorf("the page says:\n%s", shown)
		}
		return err
	})
}

// use runs a statement on the element e that an expression finds, as soon as there is one that is visible. Both happen
// in one step, because a page that follows the cluster may replace any element at any time.
func use(find, statement string) chromedp.Action[chromedp.Void] {
	script := fmt.Sprintf(`(() => {
		const e = %s;
		if (!e?.checkVisibility()) return false;
		%s;
		return true;
	})()`, find, statement)
	return func(ctx context.Context, tab *chromedp.Target) (chromedp.Void, error) {
		return chromedp.Void{}, harness.Poll(find, func() error {
			if found, err := chromedp.Evaluate[bool](script)(ctx, tab); err != nil || !found {
				return fmt.Errorf("there is none: %v", err)
			}
			return nil
		})
	}
}

// css is the first element of a selector, for use.
func css(selector string) string { return fmt.Sprintf("document.querySelector(%q)", selector) }

// follow does something and waits for the page that comes from it.
func (b *browser) follow(action chromedp.Action[chromedp.Void]) {
	b.t.Helper()
	ctx, cancel := b.patient()
	defer cancel()
	if _, err := chromedp.RunResponse(ctx, action); err != nil {
		shown, _ := b.text()
		b.t.Fatalf("the browser: %v. The page says:\n%s", err, shown)
	}
}

// fill replaces the text of a field.
func (b *browser) fill(field, text string) {
	b.t.Helper()
	b.do(use(css(field), fmt.Sprintf("e.value = %q", text)))
}

// write types keys into a field.
func (b *browser) write(field, keys string) {
	b.t.Helper()
	b.do(use(css(field), "e.focus()"), chromedp.KeyEvent(keys))
}

// press clicks on a button and waits for the page that follows.
func (b *browser) press(button string) {
	b.t.Helper()
	b.follow(use(css(button), "e.click()"))
}

// click clicks on the first link or button with this text, and waits for the page that follows.
func (b *browser) click(text string) {
	b.t.Helper()
	b.follow(use(fmt.Sprintf(`[...document.querySelectorAll("a, button")].find((e) => e.checkVisibility() && e.innerText.trim() === %q)`, text), "e.click()"))
}
