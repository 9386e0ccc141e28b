package ui

import (
	"slices"
	"strings"
	"testing"
)

func TestServicesAreSorted(t *testing.T) {
	u, _ := pagesOf(t, map[string]string{"GET /v1/internal/ui/services": `[{"Name":"db","InstancesWarning":1},{"Name":"Cache"},
		{"Name":"web","InstancesCritical":1},{"Name":"api"},{"Name":"mail","InstancesCritical":1,"InstancesMaintenance":1}]`})
	for query, want := range map[string]string{
		"": "web db mail api Cache", "sort=health": "web db mail api Cache", "sort=unknown": "web db mail api Cache",
		"sort=-health": "api Cache mail db web", "sort=name": "api Cache db mail web", "sort=-name": "web mail db Cache api",
		"sort=-name&q=a&status=good": "Cache api",
	} {
		got := captured(ask(u, near, "GET", "services?"+query, nil, nil), `<a href="/ui/services/([^"]*)">`)
		if strings.Join(got, " ") != want {
			t.Errorf("?%s lists %q, want %s", query, got, want)
		}
	}
}

func TestSortingKeepsTheRestOfTheURL(t *testing.T) {
	u, _ := pagesOf(t, large())
	w := ask(u, near, "GET", "services?dc=dc2&page=1&q=blue&sort=name&status=good", nil, nil)
	want := []string{"?dc=dc2&q=blue&sort=-name&status=good", "?dc=dc2&q=blue&sort=health&status=good"} // a new order starts at its first page
	if got := captured(w, `<th[^>]*><a href="([^"]*)"`); !slices.Equal(got, want) {
		t.Errorf("the headings lead to %q, want %q", got, want)
	}
	if got := captured(w, `aria-sort="ascending"><a [^>]*>(\w+)`); !slices.Equal(got, []string{"Name"}) {
		t.Errorf("the list claims to be sorted by %q", got)
	}
	wants(t, w, `<input type="hidden" name="sort" value="name">`, `href="?dc=dc2&amp;page=2&amp;q=blue&amp;sort=name&amp;status=good"`,
		`data-live="?dc=dc2&amp;live=`, `&amp;page=1&amp;q=blue&amp;sort=name&amp;status=good"`)
}

func TestInstancesAreClosedRows(t *testing.T) {
	u, _ := pagesOf(t, map[string]string{"GET /v1/health/service/web": `[
		{"Node": {"Node": "a/b"}, "Service": {"ID": "c"}, "Checks": [{"Name": "answers", "Status": "critical", "Output": "refused\nagain"}]},
		{"Node": {"Node": "a"}, "Service": {"ID": "b/c"}}]`})
	w := ask(u, near, "GET", "services/web", nil, nil)
	if ids := captured(w, `<details class="instance" id="([^" ]*)">`); len(ids) != 2 || ids[0] == ids[1] {
		t.Errorf("the closed instances have the IDs %q, want two different ones", ids)
	}
	if rows := captured(w, `(?s)<summary>(.*?)</summary>`); len(rows) != 2 || !strings.Contains(rows[0], "refused") {
		t.Errorf("the first row does not say what fails: %q", rows)
	}
}
