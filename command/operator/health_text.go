package operator

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"lictor/command/cli"
	"lictor/internal/text/plural"
	"lictor/rpc/wire"
)

// This file turns the answers of the health API into the report of "lictor health", and fits the report to a terminal. A "lost"
// server is one that has failed without leaving the cluster. A wire.Trouble has the failing checks of one node or service, and
// their worst status.

// healthReport is what lictor health shows.
type healthReport struct {
	alerts, notices []string // the lines about problems, and about notices
	nodes           []string // the nodes that a report on one service or node is about
	isAboutService  bool
	title           string
	tables          []healthTable
	onlyMaintenance bool // the report covers the whole datacenter, and everything that fails is in maintenance mode

	unanswered bool // the catalog was not read, or not by the leader; see wire.Failing
}

type healthTable struct {
	head []string
	rows []healthRow // failing rows come first
}

type healthRow struct {
	wire.Trouble          // Status is "" if everything passes
	cells        []string // the last cell has the reason

	// names fill the cell before the last one. If the list is incomplete, totalNames is the full count; otherwise it is 0.
	names      []string
	totalNames int
}

// Limits on a terminal, so that everything fits on a screen.
const (
	maxHealthRows = 20 // of a table
	maxHealthList = 3  // names in one cell
)

// exitStatus returns the exit status of the command for this report.
func (r *healthReport) exitStatus() int {
	switch {
	case r.unanswered:
		return 1
	case r.fails():
		return 2
	}
	return 0
}

// fails reports whether there is an alert, or a row that counts as a failure.
func (r *healthReport) fails() bool {
	if len(r.alerts) > 0 {
		return true
	}
	hasFailingRow := func(t healthTable) bool { return len(t.rows) > 0 && t.rows[0].Status != "" }
	return !r.onlyMaintenance && slices.ContainsFunc(r.tables, hasFailingRow)
}

// text returns the report for a terminal with this width. If width is 0, it shortens nothing.
func (r *healthReport) text(width int) string {
	var parts []string
	if len(r.alerts) > 0 {
		parts = append(parts, strings.Join(r.alerts, "\n"))
	}
	if r.title != "" {
		parts = append(parts, cli.Escape(r.title))
	}
	for _, t := range r.tables {
		if len(t.rows) > 0 {
			parts = append(parts, t.text(width))
		}
	}
	if len(r.notices) > 0 {
		parts = append(parts, strings.Join(r.notices, "\n"))
	}
	return strings.Join(parts, "\n\n")
}

// text returns the table. On a terminal, a reason that does not fit behind its row gets the next line.
func (t healthTable) text(width int) string {
	rows := t.rows
	if width > 0 {
		rows = rows[:min(len(rows), maxHealthRows)]
	}
	// First lay out the table with an empty last column. Then append the reason to each line, shortened to the width that is
	// left.
	reasonColumn := len(t.head) - 1
	cells := [][]string{append(slices.Clone(t.head[:reasonColumn]), "")}
	for _, row := range rows {
		rowCells := append(slices.Clone(row.cells[:reasonColumn]), "")
		if row.names != nil {
			rowCells[reasonColumn-1] = firstNames(row.names, row.totalNames, width)
		}
		cells = append(cells, rowCells)
	}
	lines := strings.Split(cli.Table(cells), "\n")
	lines[0] += t.head[reasonColumn]
	for i, row := range rows {
		line, reason := lines[i+1], row.cells[reasonColumn]
		maxWidth := width - utf8.RuneCountInString(line)
		switch short := shortReason(reason, maxWidth); {
		case width == 0:
			line += cli.Escape(strings.Join(strings.Fields(reason), " "))
		case utf8.RuneCountInString(short) <= max(maxWidth, 1):
			line += short
		default:
			line = strings.TrimRight(line, " ") + "\n  " + cutMiddle(shortReason(reason, width-2), width-2)
		}
		lines[i+1] = line
	}
	if more := len(t.rows) - len(rows); more > 0 {
		lines = append(lines, fmt.Sprintf("and %d more: use -all to show them", more))
	}
	return strings.Join(lines, "\n")
}

// reasonShortcuts remove the parts of a check's output that are not the cause of the failure, the least important part first.
var reasonShortcuts = []struct {
	pattern     *regexp.Regexp
	replacement string
}{
	{regexp.MustCompile(` Output: .*`), " …"},                                                     // the body of an HTTP response
	{regexp.MustCompile(`\b(?:HTTP [A-Z]+|[A-Z][a-z]+) "?\w+://\S*: ((dial|read|write) )`), "$1"}, // the address is repeated later
	{regexp.MustCompile(`\bdial (?:tcp|udp)[46]? (\S+): (?:connect: )?`), "$1: "},
	{regexp.MustCompile(`\b\w+://([^/\s"]+)/[^\s"]*[^\s":]`), "$1/…"},
}

// shortReason returns the first line of reason. It applies reasonShortcuts until the line fits into maxWidth characters. The result
// may still be longer than that.
func shortReason(reason string, maxWidth int) string {
	short, _, hasMoreLines := strings.Cut(reason, "\n")
	short = cli.Escape(strings.TrimSpace(short))
	if hasMoreLines {
		short += " …"
	}
	for _, s := range reasonShortcuts {
		if utf8.RuneCountInString(short) > maxWidth {
			short = s.pattern.ReplaceAllString(short, s.replacement)
		}
	}
	return short
}

// cutMiddle shortens a text to width characters by removing the middle. It keeps more of the end, where an error has its cause.
func cutMiddle(text string, width int) string {
	letters, keep := []rune(text), max(width-1, 0)
	if len(letters) <= width {
		return text
	}
	return string(letters[:keep/3]) + "…" + string(letters[len(letters)-(keep-keep/3):])
}

// readFailing turns the answer of cli.FailingPath into the report on the whole datacenter: the alerts, a table of the failing
// nodes, and a table of the failing services.
func readFailing(body []byte, now time.Time) (*healthReport, error) {
	var f wire.Failing
	if err := json.Unmarshal(body, &f); err != nil {
		return nil, err
	}
	problems, notices := cli.ProblemsOf(&f).Split()
	r := failingReport(&f, cli.ProblemLines(problems, now), now)
	r.notices = cli.ProblemLines(notices, now)
	if len(notices) > 0 && r.exitStatus() == 0 {
		r.title = strings.TrimSuffix(r.title, ".") + ", with " + plural.Count(len(notices), "notice") + "."
	}
	return r, nil
}

// failingReport returns the report on the checks in f, below the alerts.
func failingReport(f *wire.Failing, alerts []string, now time.Time) *healthReport {
	if f.CatalogNotRead {
		alerts = append(alerts, "The state of nodes and services is unknown.")
	}
	// The servers also list their problems as a failing service, and lost servers as failing nodes. Drop these entries,
	// because the alerts say the same.
	f.Services = slices.DeleteFunc(f.Services, func(s *wire.FailingService) bool { return len(f.Problems) > 0 && s.OnlyProblems() })
	f.Nodes = slices.DeleteFunc(f.Nodes, func(n *wire.FailingNode) bool { return f.Lost != nil && n.OnlyLost() })
	if len(f.Nodes)+len(f.Services) == 0 {
		if len(alerts) > 0 {
			return &healthReport{alerts: alerts, unanswered: f.Unanswered}
		}
		return &healthReport{title: "Everything is healthy."}
	}
	nodes, services := failingNodesTable(f.Nodes, now), failingServicesTable(f.Services, now)
	// Sort both tables, and count for the title what fails outside of maintenance mode. If the services of some nodes were not
	// read, more services may fail than the table has.
	var counts []string
	if n, _ := nodes.sortAndCount(); n > 0 {
		counts = append(counts, plural.Count(n, "node"))
	}
	n, _ := services.sortAndCount()
	anythingFails := len(counts) > 0 || n > 0
	if f.NodesNotRead > 0 && anythingFails {
		counts = append(counts, "at least "+plural.Count(n, "service"))
	} else if n > 0 {
		counts = append(counts, plural.Count(n, "service"))
	}
	r := &healthReport{alerts: alerts, tables: []healthTable{nodes, services}, onlyMaintenance: len(counts) == 0, unanswered: f.Unanswered}
	switch {
	case !r.onlyMaintenance:
		r.title = "Not healthy: " + strings.Join(counts, " and ")
	case len(alerts) == 0:
		r.title = "Everything that is not in maintenance is healthy."
	}
	return r
}

func failingNodesTable(list []*wire.FailingNode, now time.Time) healthTable {
	nodes := healthTable{head: []string{"Node", "State", "Since", "Runs", "Why"}}
	for _, n := range list {
		n.Trouble = outageOrMaintenance(n.Trouble, preferOutage)
		nodes.rows = append(nodes.rows, healthRow{Trouble: n.Trouble, names: n.Services,
			cells: []string{n.Node, n.Status, cli.SinceText(n.Since, now), "-", whyText(n.Trouble)}})
	}
	return nodes
}

func failingServicesTable(list []*wire.FailingService, now time.Time) healthTable {
	services := healthTable{head: []string{"Service", "State", "Since", "Failing", "On", "Why"}}
	for _, s := range list {
		prefer := preferOutage
		if allInMaintenance := s.Maintenance > 0 && s.Maintenance == s.Failing; allInMaintenance {
			prefer = preferMaintenance
		}
		s.Trouble = outageOrMaintenance(s.Trouble, prefer)
		// If a service really fails, its instances in maintenance mode are not counted.
		if s.Status != wire.HealthMaint && s.Maintenance > 0 {
			s.Failing -= s.Maintenance
			s.OnNodes = 0 // this total includes the nodes of those instances; with 0, the row counts only nodeNames
		}
		failing := "-"
		if s.Instances > 0 {
			failing = fmt.Sprintf("%d of %d", s.Failing, s.Instances)
		}
		var nodeNames []string
		for _, c := range s.Checks {
			nodeNames = append(nodeNames, c.Node)
		}
		slices.Sort(nodeNames)
		services.rows = append(services.rows, healthRow{
			Trouble: s.Trouble, names: slices.Compact(nodeNames), totalNames: s.OnNodes,
			cells: []string{s.Service, s.Status, cli.SinceText(s.Since, now), failing, "-", whyText(s.Trouble)},
		})
	}
	return services
}

// troublePart chooses between the two parts of a wire.Trouble.
type troublePart int

const (
	preferOutage troublePart = iota
	preferMaintenance
)

// outageOrMaintenance returns the part of t to show. t may have two parts:
//   - an outage: the checks that fail on nodes and instances that are not in maintenance mode;
//   - maintenance: the checks that turn maintenance mode on, which have the operator's reason. They get the state HealthMaint.
//
// If t has both parts, prefer chooses. If t has neither, it is returned unchanged.
func outageOrMaintenance(t wire.Trouble, prefer troublePart) wire.Trouble {
	var maintenance wire.Trouble
	for _, c := range t.Checks {
		if c.Maintenance && wire.IsMaintenance(c.CheckID) {
			c.Status = wire.HealthMaint
			maintenance.Add(c, len(t.Checks))
		}
	}
	outage := t.Outage()
	hasMaintenance := len(maintenance.Checks) > 0
	switch {
	case hasMaintenance && prefer == preferMaintenance:
		return maintenance
	case outage.Status != "":
		return outage
	case hasMaintenance:
		return maintenance
	}
	return t
}

// readLostServer reads the answer of cli.FailingPath for a node that the catalog does not have. It returns an error unless
// the node has a problem, as a lost server does.
func (o *healthOptions) readLostServer(body []byte, now time.Time) (*healthReport, error) {
	var f wire.Failing
	if err := json.Unmarshal(body, &f); err != nil {
		return nil, err
	}
	isOther := func(p wire.Problem) bool { return p.IsNotice() || !wire.SameName(p.Node, o.node) }
	if problems := slices.DeleteFunc(cli.ProblemsOf(&f), isOther); len(problems) > 0 {
		return &healthReport{alerts: cli.ProblemLines(problems, now)}, nil
	}
	return nil, errors.New("there is no such node. To list them: " + cli.Program + " catalog nodes")
}

// sendsNothing reports whether a problem keeps an agent from updating the catalog at all.
func sendsNothing(p wire.Problem) bool {
	return p.Kind == wire.ProblemRefused || p.Kind == wire.ProblemDisconnected || p.Kind == wire.ProblemCertificate
}

// affectsCatalog reports whether a problem can keep some services or checks of an agent out of the catalog.
func affectsCatalog(p wire.Problem) bool {
	return sendsNothing(p) || p.Kind == wire.ProblemUnsynced || p.Kind == wire.ProblemToken
}

// errNoService means that the catalog has no instance of a service.
var errNoService = errors.New("there is no such service in the catalog")

// explainNoService adds to errNoService the problems that may be its cause. A problem does not say which services it affects.
func explainNoService(causes wire.Problems, now time.Time) error {
	if len(causes) == 0 {
		return fmt.Errorf("%w. To list them: %s catalog services", errNoService, cli.Program)
	}
	return fmt.Errorf("%w. If it is registered with an agent, this may be why:\n%s",
		errNoService, strings.Join(cli.ProblemLines(causes, now), "\n"))
}

// withStaleNodes adds to the report of parse the problems that make it out of date or incomplete. A problem that may concern only
// other services or other nodes does not change the exit status.
func withStaleNodes(parse healthParser, all wire.Problems) healthParser {
	causes := slices.DeleteFunc(slices.Clone(all), func(p wire.Problem) bool { return !affectsCatalog(p) })
	return func(body []byte, now time.Time) (*healthReport, error) {
		r, err := parse(body, now)
		if errors.Is(err, errNoService) {
			return nil, explainNoService(causes, now)
		} else if err != nil {
			return nil, err
		}
		var certain, possible wire.Problems
		var otherNodes []string
		for _, p := range causes {
			isListed := slices.ContainsFunc(r.nodes, func(node string) bool { return wire.SameName(node, p.Node) })
			switch {
			case sendsNothing(p) && isListed:
				certain = append(certain, p)
			case isListed || p.More:
				possible = append(possible, p)
			case r.isAboutService && p.Node != "" && !slices.Contains(otherNodes, p.Node):
				otherNodes = append(otherNodes, p.Node)
			}
		}
		r.alerts, r.notices = cli.ProblemLines(certain, now), cli.ProblemLines(possible, now)
		if len(otherNodes) > 0 {
			r.notices = append(r.notices, "Notice: Any instances on "+cli.Escape(plural.List(otherNodes))+" may be missing from the catalog. "+
				"To see why: "+cli.Program+" health")
		}
		return r, nil
	}
}

// readProblems reads only the problems from the answer of cli.FailingPath.
func readProblems(body []byte, now time.Time) (*healthReport, error) {
	var f wire.Failing
	err := json.Unmarshal(body, &f)
	return &healthReport{alerts: cli.ProblemLines(f.Problems, now), unanswered: f.Unanswered}, err
}

// readServiceHealth returns the report on one service, with a row for each instance.
func readServiceHealth(body []byte, now time.Time) (*healthReport, error) {
	var instances []struct {
		Node    struct{ Node string }
		Service struct{ ID, Service string }
		Checks  []wire.FailingCheck
	}
	if err := json.Unmarshal(body, &instances); err != nil {
		return nil, err
	}
	if len(instances) == 0 {
		return nil, errNoService
	}
	t := healthTable{head: []string{"Instance", "Node", "State", "Since", "Why"}}
	var nodes []string
	for _, i := range instances {
		nodes = append(nodes, i.Node.Node)
		worst := failingOf(i.Checks)
		t.rows = append(t.rows, healthRow{Trouble: worst,
			cells: []string{i.Service.ID, i.Node.Node, cmp.Or(worst.Status, wire.HealthPassing),
				cli.SinceText(worst.Since, now), whyText(worst)}})
	}
	title := instances[0].Service.Service + ": " + t.sortAndSummarize("instance")
	return &healthReport{title: title, tables: []healthTable{t}, nodes: nodes, isAboutService: true}, nil
}

// readNodeHealth returns the report on one node, with a row for each check.
func readNodeHealth(body []byte, now time.Time) (*healthReport, error) {
	var n struct {
		Node, Address string
		Checks        []wire.FailingCheck
	}
	if err := json.Unmarshal(body, &n); err != nil {
		return nil, err
	}
	t := healthTable{head: []string{"Check", "Service", "State", "Since", "Why"}}
	for _, c := range n.Checks {
		worst := failingOf([]wire.FailingCheck{c})
		t.rows = append(t.rows, healthRow{Trouble: worst,
			cells: []string{c.Name, cmp.Or(c.ServiceID, "-"), cmp.Or(worst.Status, c.Status),
				cli.SinceText(worst.Since, now), whyText(worst)}})
	}
	title := n.Node + " (" + n.Address + "): " + t.sortAndSummarize("check")
	return &healthReport{title: title, tables: []healthTable{t}, nodes: []string{n.Node}}, nil
}

// failingOf returns what is wrong with an instance or a node that has these checks. Maintenance mode takes precedence over
// other states.
func failingOf(checks []wire.FailingCheck) (t wire.Trouble) {
	for _, c := range checks {
		if c.Status != wire.HealthPassing {
			c.Maintenance = wire.IsMaintenance(c.CheckID)
			t.Add(c, len(checks))
		}
	}
	return outageOrMaintenance(t, preferMaintenance)
}

// sortAndCount puts the worst and the newest rows first. It returns how many fail, and how many are in maintenance mode.
func (t *healthTable) sortAndCount() (failing, maintenance int) {
	order := []string{wire.HealthCritical, wire.HealthWarning, wire.HealthMaint, ""}
	slices.SortStableFunc(t.rows, func(a, b healthRow) int {
		return cmp.Or(slices.Index(order, a.Status)-slices.Index(order, b.Status), strings.Compare(b.Since, a.Since))
	})
	for _, r := range t.rows {
		if r.Status == wire.HealthMaint {
			maintenance++
		} else if r.Status != "" {
			failing++
		}
	}
	return failing, maintenance
}

// sortAndSummarize sorts the rows, and says how many of them fail.
func (t *healthTable) sortAndSummarize(noun string) string {
	failing, maintenance := t.sortAndCount()
	all := plural.Count(len(t.rows), noun)
	switch {
	case failing > 0:
		return fmt.Sprintf("%d of %s not healthy", failing, all)
	case maintenance > 0:
		return fmt.Sprintf("%d of %s in maintenance", maintenance, all)
	}
	return all + ", all healthy"
}

// whyText returns what the worst check says.
func whyText(t wire.Trouble) string {
	for _, c := range t.Checks {
		if c.Status == t.Status {
			reason := strings.TrimSpace(cmp.Or(strings.TrimSpace(c.Output), c.Notes))
			return strings.TrimSuffix(c.Name+": "+reason, ": ")
		}
	}
	return "-"
}

// firstNames returns the first names of a list, and how many more there are. If the list is incomplete, total is the full
// count; otherwise total is 0. If width is 0, firstNames returns the whole list.
func firstNames(names []string, total, width int) string {
	listed := len(names)
	if width > 0 {
		listed = min(listed, maxHealthList)
	}
	text := strings.Join(names[:listed], ", ")
	if more := max(len(names), total) - listed; more > 0 {
		text += fmt.Sprintf(" and %d more", more)
	}
	return cmp.Or(text, "-")
}
