package ui

import (
	"fmt"
	"net/http"
	"regexp"
	"strings"
	"testing"

	"lictor/rpc/wire"
)

func TestAdviceLinksToItsGuide(t *testing.T) {
	u, a := pagesOf(t, small())
	link := regexp.MustCompile(`<a href="/ui/([^"]*)">Read the guide`)
	reports := []string{`{"Lost":{"Servers":[{"Node":"s3"}]}}`, `{"Problems":[{"Kind":"of-a-newer-server"}]}`}
	for kind := range wire.ProblemKinds {
		if problemGuides[kind] == "" {
			t.Errorf("problemGuides lacks %s", kind)
		}
		field := "Problems"
		if kind.Severity() == wire.SeverityNotice {
			field = "Notices"
		}
		reports = append(reports, fmt.Sprintf(`{%q:[{"Kind":%q}]}`, field, kind))
	}
	for _, report := range reports {
		a.answers["GET "+failingPath] = report
		found := link.FindStringSubmatch(ask(u, near, "GET", "", nil, nil).Body.String())
		if found == nil {
			t.Errorf("%s has no link", report)
			continue
		}
		page, section, hasSection := strings.Cut(found[1], "#")
		guide := ask(u, near, "GET", page, nil, nil)
		if guide.Code != http.StatusOK || hasSection && !strings.Contains(guide.Body.String(), ` id="`+section+`"`) {
			t.Errorf("%s links to %s, which does not exist", report, found[1])
		}
	}
}
