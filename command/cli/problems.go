package cli

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/consul/api"

	"lictor/agent/telemetry/health"
	"lictor/rpc/wire"
)

// This file reads the list of the cluster's problems, and turns it into text.

// Problems returns the problems and notices, and the raw answer that lists them. It returns nil if the request fails.
func (h *HTTPClient) Problems(q *api.QueryOptions) (wire.Problems, json.RawMessage) {
	return h.queryProblems(WithProblems(q))
}

func (h *HTTPClient) queryProblems(q *api.QueryOptions) (wire.Problems, json.RawMessage) {
	q.Filter = `CheckID == ""` // matches no check, so the answer has only the problems
	var body json.RawMessage
	var f wire.Failing
	_, err := h.Raw().Query(FailingPath, &body, q)
	if err != nil || json.Unmarshal(body, &f) != nil {
		return nil, nil
	}
	return ProblemsOf(&f), body
}

// localProblemsWait limits a request for the problems that the agent knows.
const localProblemsWait = 500 * time.Millisecond

// ProblemsIfKnown asks the HTTP API of the agent that Agent has connected to. It prints nothing, and returns nil if that fails.
//
// Without a terminal, it asks only for what that agent knows already. Scripts on all machines may test whether their agent lives. That
// must neither load the servers, nor wait for them.
func (in *Invocation) ProblemsIfKnown() wire.Problems {
	ctx, parameter := in.Ctx, "explain"
	if in.Env.Terminal().Width == 0 {
		short, cancel := context.WithTimeout(ctx, localProblemsWait)
		defer cancel()
		ctx, parameter = short, "local"
	}
	target, err := in.Target.HTTP(in.Env.Getenv)
	if err != nil {
		return nil
	}
	if _, overHTTP := in.client.(*HTTPClient); !overHTTP { // the agent knows the address of its API
		localRPC, err := in.Target.resolve(in.Env.Getenv)
		if _, overRPC := in.client.(*RPCClient); !overRPC || err != nil {
			return nil
		}
		target.Agent = &localRPC
	}
	c, err := DialHTTP(ctx, target)
	if err != nil {
		return nil
	}
	defer c.Close()
	problems, _ := c.queryProblems(in.QueryOptions().WithContext(WithParameter(parameter)))
	return problems
}

// WithProblems adds the parameter "explain" to a request for FailingPath. The agent then reports the problems of the servers
// where it would otherwise return an error.
func WithProblems(q *api.QueryOptions) *api.QueryOptions {
	return q.WithContext(WithParameter("explain"))
}

// FailingPath is the route that lists the failing nodes and services, and the problems of the servers.
const FailingPath = "/v1/health/failing"

// ProblemsOf returns the problems and notices in an answer of FailingPath.
func ProblemsOf(f *wire.Failing) wire.Problems {
	return health.Combine(slices.Concat(f.Problems, f.Notices), f)
}

// ProblemLines returns lines that say what is wrong, since when, and what to do.
func ProblemLines(problems wire.Problems, now time.Time) (lines []string) {
	add := func(prefix, text string) {
		if text != "" {
			lines = append(lines, prefix+Escape(text))
		}
	}
	if problems.StopWrites() {
		add("", "Writes are failing.")
	}
	for i, p := range problems {
		prefix, text, since := "", p.Text, SinceText(p.Since, now)
		if p.IsNotice() {
			prefix = "Notice: "
		}
		switch {
		case p.Since == "":
			since = ""
		case strings.Contains(text, p.Since):
			text, since = strings.Replace(text, p.Since, since, 1), ""
		}
		add(prefix, text)
		isRefusal := p.Kind == wire.ProblemRefused || p.Kind == wire.ProblemOutsider
		if isRefusal && p.Detail != "" && slices.ContainsFunc(problems[:i], func(above wire.Problem) bool { return above.Detail == p.Detail }) {
			p.Detail, p.Advice = "as above", ""
		}
		add("  Why: ", p.Detail)
		add("  ", p.Advice)
		add("  Since: ", since)
		if p.More {
			add("", "There are more problems of type "+string(p.Kind)+".")
		}
	}
	return lines
}

// SinceText formats a value of wire.HealthCheck.Since in the time zone of now, followed by its age.
func SinceText(since string, now time.Time) string {
	t, err := time.Parse(time.RFC3339, since)
	if err != nil {
		return "-"
	}
	t = t.In(now.Location())
	layout, ago := time.TimeOnly, now.Sub(t)
	if ago >= 20*time.Hour {
		layout = "2006-01-02 15:04"
	}
	text := fmt.Sprintf("%dd", ago/(24*time.Hour))
	switch {
	case ago < time.Minute:
		text = fmt.Sprintf("%ds", max(ago, 0)/time.Second)
	case ago < time.Hour:
		text = fmt.Sprintf("%dm", ago/time.Minute)
	case ago < 48*time.Hour:
		text = fmt.Sprintf("%dh", ago/time.Hour)
	}
	return t.Format(layout) + " (" + text + ")"
}
