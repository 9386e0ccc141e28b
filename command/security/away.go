package security

import (
	"fmt"
	"strings"

	"lictor/command/cli"
	"lictor/rpc/wire"
)

// awayAdvice says what a change of the cluster means for agents that are away, that is, down or unreachable during the
// change. All texts are whole sentences.
type awayAdvice struct {
	withCert    string // for agents with a certificate from the cluster's own CA
	withoutCert string // for all other agents
	lateClient  string // for clients that missed "lictor secure" and can still get a certificate; "" falls back to withoutCert
}

var lateClientAdvice = fmt.Sprintf("A client without a certificate gets one automatically if it returns within %.0f hours of "+
	"lictor secure.",
	wire.AdoptionPeriod.Hours())

// The advice for each kind of change.
var (
	// missesSteps is for "lictor secure" if it raises the encryption.
	missesSteps = awayAdvice{
		withCert:    "An agent with a certificate from the cluster catches up automatically when it returns.",
		withoutCert: "An agent without a certificate from the cluster needs a join token if the others start encrypting without it.",
		lateClient:  lateClientAdvice + " If you do not recognize it, evict it: " + cli.Program + " evict NODE.",
	}
	// missesLowering is for "lictor secure" if it lowers the encryption.
	missesLowering = sameAdviceForAll("An agent that is left out keeps its encryption, and may be unable to communicate with the " +
		"others when it returns.")
	// missesKey is for a change of the gossip key.
	missesKey = awayAdvice{
		withCert: "An agent with a certificate from the cluster gets the gossip key automatically when it returns.",
		withoutCert: "An agent without a certificate from the cluster, or with one from auto_encrypt, is refused once the others use " +
			"another key. Put that key in its encrypt setting, and start or reload it. With Consul, first delete the keyring files in " +
			"data_dir/serf. To see the key: " + cli.Program + " keyring -list-primary -show-keys",
		lateClient: lateClientAdvice + " If it has an older gossip key, put the new one in its encrypt setting.",
	}
	// missesNewCA is for the beginning of a change of the CA.
	missesNewCA = awayAdvice{
		withCert: "An agent with a certificate from the cluster renews it when it returns. Until then, -finish keeps the old CA.",
		withoutCert: "An agent without a certificate from the cluster does not get one automatically. While it is down, -finish " +
			"keeps the old CA.",
		lateClient: lateClientAdvice + " Until then, -finish keeps the old CA.",
	}
	// lostItsCA is for the end of a change of the CA, when the old CA is dropped.
	lostItsCA = awayAdvice{
		withCert: "An agent with a certificate from the cluster gets a new one automatically. If it last ran an older release of Lictor, " +
			"start it with a join token.",
		withoutCert: "An agent without a certificate from the new CA loses contact with the cluster. Start it with a join token.",
	}
)

// sameAdviceForAll returns an advice that is the same for all agents.
func sameAdviceForAll(text string) awayAdvice { return awayAdvice{withCert: text, withoutCert: text} }

// forAgent returns the sentence that applies to an agent.
func (a awayAdvice) forAgent(agent wire.AwayAgent) string {
	hasClusterCert, canStillGetCert := agent.CatchesUp, agent.Adopts
	switch {
	case hasClusterCert:
		return a.withCert
	case canStillGetCert && a.lateClient != "":
		return a.lateClient
	}
	return a.withoutCert
}

// text names the agents that are away, and gives the advice for each group. It returns "" if no agent is away.
func (a awayAdvice) text(term cli.Terminal, away []wire.AwayAgent) string {
	groups := map[string][]string{}              // the names of the agents, by the advice for them
	for _, server := range []bool{true, false} { // servers first, because a terminal shows only some names
		for _, agent := range away {
			if agent.Server == server {
				advice := a.forAgent(agent)
				groups[advice] = append(groups[advice], awayName(agent))
			}
		}
	}
	var lines []string
	for _, advice := range []string{a.withoutCert, a.lateClient, a.withCert} {
		if names := groups[advice]; len(names) > 0 {
			lines = append(lines, "Down: "+term.SomeOf(names)+". "+advice)
			delete(groups, advice) // print each group once, even if two kinds of agents get the same advice
		}
	}
	return strings.Join(lines, "\n")
}

// warn prints the result of the method text as a warning, if an agent is away.
func (a awayAdvice) warn(in *cli.Invocation, away []wire.AwayAgent) {
	if len(away) > 0 {
		in.UI.Warn(a.text(in.Env.Terminal(), away))
	}
}

func awayName(a wire.AwayAgent) string {
	switch {
	case a.Node == "":
		return "all servers of " + a.Datacenter
	case a.Server:
		return fmt.Sprintf("%s (server in %s)", a.Node, a.Datacenter)
	}
	return fmt.Sprintf("%s (client in %s)", a.Node, a.Datacenter)
}
