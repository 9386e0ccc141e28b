package command

import (
	"fmt"
	"net/http"
	"strings"

	"github.com/hashicorp/consul/api"
	"github.com/posener/complete"

	"lictor/agent/acl"
	"lictor/plural"
	"lictor/rpc/wire"
)

var aclWhoamiCommand = &command{
	name:     "acl whoami",
	synopsis: "Show which token you use, and what it may do",
	about: "Prints the token that commands use here, where it comes from, and its policies, roles and identities, but not its secret. " +
		"The last lines say which kinds of objects it may read and write, if no rule for a certain object says otherwise. To ask about one object, use acl check.",
	example: "acl whoami\nacl whoami -token-file=token",
	reaches: theServers,
	run: func(in *invocation) int {
		t, _, err := in.api().ACL().TokenReadSelf(in.query())
		if err != nil {
			return in.fail("Error reading the token%s: %s", tokenOrigin(in.api()), err)
		}
		return in.print(strings.TrimSuffix(whoamiText(in.api(), t), "\n"))
	},
}

// tokenOrigin returns where the client's token comes from, for the end of a phrase.
func tokenOrigin(c *httpClient) string {
	if c.tokenFrom == "" {
		return ""
	}
	return " from " + c.tokenFrom
}

func whoamiText(c *httpClient, t *api.ACLToken) string {
	d := &description{width: 18}
	d.row("AccessorID", t.AccessorID)
	d.row("Description", t.Description)
	switch {
	case c.tokenFrom != "":
		d.row("Comes from", c.tokenFrom)
	case t.AccessorID == wire.ACLAnonymousAccessor:
		d.row("Comes from", "nowhere: you gave no token, and the agent has no default token")
	default:
		d.row("Comes from", "the agent: it is its default token, because you gave none")
	}
	d.optional("Auth Method", t.AuthMethod)
	if t.ExpirationTime != nil && !t.ExpirationTime.IsZero() {
		d.row("Expiration Time", fmt.Sprint(*t.ExpirationTime))
	}
	d.rights(tokenRights(t))
	if may, err := c.overallRights(); err == nil {
		d.optional("May write", strings.Join(may[acl.Write], ", "))
		d.optional("May read", strings.Join(may[acl.Read], ", "))
		if len(may) == 0 {
			d.row("May use", "only the objects that its rules name")
		}
	}
	return d.String()
}

// overallRights returns the names of the resources that the token may write and read if no
// rule for a certain object says otherwise. What it may write is not listed under acl.Read.
func (h *httpClient) overallRights() (map[acl.Level][]string, error) {
	var questions []question
	for _, r := range resourceNames() {
		questions = append(questions, question{Resource: r, Access: acl.Write.String()}, question{Resource: r, Access: acl.Read.String()})
	}
	answers, err := h.authorize(questions)
	if err != nil {
		return nil, err
	}
	may := map[acl.Level][]string{}
	last := ""
	for _, a := range answers {
		if a.Allow && a.Resource != last {
			level := acl.ParseLevel(a.Access)
			may[level] = append(may[level], a.Resource)
			last = a.Resource
		}
	}
	return may, nil
}

// question asks whether the token may do something. See wire.ACLAuthorization for the answer.
type question struct {
	Resource string
	Segment  string `json:",omitempty"`
	Access   string
}

// authorize asks the servers what the token may do. The answers are in the order of the
// questions.
func (h *httpClient) authorize(questions []question) ([]wire.ACLAuthorization, error) {
	post := altering(func(r *http.Request) { r.Method = http.MethodPost }) // the API module has no function that posts to any path
	var answers []wire.ACLAuthorization
	_, err := h.Raw().Write("/v1/internal/acl/authorize", questions, &answers, new(api.WriteOptions).WithContext(post))
	if err == nil && len(answers) != len(questions) {
		err = fmt.Errorf("got %s to %s", plural.Count(len(answers), "answer"), plural.Count(len(questions), "question"))
	}
	return answers, err
}

var aclCheckCommand = &command{
	name:     "acl check",
	args:     "RESOURCE:ACCESS [NAME]",
	synopsis: "Ask whether a token may do something, and why",
	about: "Says whether the token may do something, and which rule of which policy decides. " +
		"The exit status is 0 if it may, 2 if it may not, and 1 if an error occurs.\n" +
		"RESOURCE is one of " + strings.Join(resourceNames(), ", ") + ". ACCESS is read, write or, for keys, list. " +
		"NAME is the name of the object. For a session, it is the name of the node.",
	example:    "acl check key:write app/db\nacl check -token-file=token service:write web\nacl check operator:read",
	reaches:    theServers,
	positional: complete.PredictSet(resourceNames()...),
	takes:      between(1, 2, "Give a permission and a name, such as key:write app/db"),
	run: func(in *invocation) int {
		q, problem := parseQuestion(in.args)
		if problem != "" {
			return in.misuse("%s", problem)
		}
		answers, err := in.api().authorize([]question{q})
		if err != nil {
			return in.fail("Error checking the token%s: %s", tokenOrigin(in.api()), err)
		}
		in.ui.Output(clean(explainDecision(answers[0])))
		if !answers[0].Allow {
			return 2
		}
		return 0
	},
}

func resourceNames() []string {
	var names []string
	for r := acl.ACL; r <= acl.Session; r++ {
		names = append(names, r.String())
	}
	return names
}

// parseQuestion reads arguments such as "key:write app/db". If they are wrong, problem says
// why.
func parseQuestion(args []string) (q question, problem string) {
	resource, access, _ := strings.Cut(args[0], ":")
	r, level := acl.ParseResource(resource), acl.ParseLevel(access)
	switch {
	case r == 0:
		return q, fmt.Sprintf("Unknown resource %q: give one of %s", resource, strings.Join(resourceNames(), ", "))
	case level <= acl.Deny || level == acl.List && r != acl.Key:
		return q, fmt.Sprintf("Unknown access %q: give %s:read or %s:write", access, r, r)
	case r.Named() && len(args) == 1:
		return q, fmt.Sprintf("Give the name of the %s, too", r)
	case !r.Named() && len(args) == 2:
		return q, fmt.Sprintf("The permission %s:%s is not for a certain object: leave out %q", r, level, args[1])
	}
	q = question{Resource: r.String(), Access: level.String()}
	if r.Named() {
		q.Segment = args[1]
	}
	return q, ""
}

// explainDecision returns the answer to a question in one line.
func explainDecision(a wire.ACLAuthorization) string {
	text := "Denied: "
	if a.Allow {
		text = "Allowed: "
	}
	text += a.Resource + ":" + a.Access
	if a.Segment != "" {
		text += fmt.Sprintf(" on %q", a.Segment)
	}
	switch {
	case a.Policy != "":
		text += fmt.Sprintf(", by the rule %s of the policy %s", a.Rule, a.Policy)
	case a.Rule != "":
		text += ", by the default policy, because no rule of the token matches"
	}
	return text // agents of Consul do not say why
}
