package test

import (
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"io/fs"
	"os"
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// copiesMembers lists the functions that copy the whole member list of a pool, by the reason why that is affordable with 5,000 agents.
// Code that runs for each gossip event or each RPC must use the pool's index instead: ServerMembers, MembersNamed, NumAlive.
var copiesMembers = map[string][]string{
	"the pool has only servers": {
		"agent.build", "encryption.wanTags", "identity.sharesGossip", "areas.Members", "data.coordinates", "security.announceLeave",
		"gossipkeys.otherDatacenters", "secureplan.refreshDatacenters", "secureplan.RemoteMembers",
	},
	"an operator asks about all members": {
		"access.gatherNeeds", "encryption.ask", "encryption.Collect", "proof.Run", "httpapi.agentMembers",
		"localrpc.membersFiltered", "localrpc.listMembers", "data.healthFailing", "security.presentStep",
		"security.checkAgentsTrust", "gossipkeys.TLSRotationObstacle", "secureplan.Away", "gossip.missingMembers", "gossip.sendBroadcastsNow",
	},
	"a server makes a pass at an interval, or for a batch of events": {
		"leader.Measure", "leader.checkAll", "leader.checkChanged", "gossipkeys.phaseProgress", "security.stepProgress",
		"security.probeUnmanaged",
	},
	"this agent starts, or changes its own address or keys": {
		"server.bootstrap", "server.isUnused", "gossip.addConfiguredKey", "gossip.declareFailed",
	},
	"a server is lost or does not answer": {
		"httpapi.noAnswerProblem", "leader.isResolved", "leader.someMemberAnswers", "leader.removeServersTurnedClients",
	},
	"it goes with a push/pull, which sends the whole list": {"gossip.membersFor", "gossip.tellLeavingMembers"},
	"only in a small pool":                                 {"encryption.Broken"},
	"it returns the list to a caller, which is listed here": {
		"agent.Members", "secureplan.Members", "gossip.Members", "gossip.otherLiveMembers",
	},
}

// The work of one agent must not grow with the number of agents. The easiest way to break that rule is a call of Members.
func TestCallersOfMembersHaveAReason(t *testing.T) {
	t.Parallel()
	found := append(callersOfMembers(t, "agent"), callersOfMembers(t, "gossip")...)
	var listed []string
	for _, functions := range copiesMembers {
		listed = append(listed, functions...)
	}
	for _, name := range found {
		if !slices.Contains(listed, name) {
			t.Errorf("%s copies all members: use the index of the pool, or give the reason in copiesMembers", name)
		}
	}
	for _, name := range listed {
		if !slices.Contains(found, name) {
			t.Errorf("%s does not copy all members: remove it from copiesMembers", name)
		}
	}
}

// callersOfMembers returns the functions in the product code below a folder that ask for all members, as PACKAGE.FUNCTION.
func callersOfMembers(t *testing.T, folder string) (found []string) {
	eachProductFunction(t, folder, func(name string, function *ast.FuncDecl) {
		if callsMembers(function) {
			found = append(found, name)
		}
	})
	return found
}

// eachProductFunction calls visit for each function in the product code below a folder. The name is PACKAGE.FUNCTION.
func eachProductFunction(t *testing.T, folder string, visit func(name string, function *ast.FuncDecl)) {
	err := fs.WalkDir(os.DirFS(".."), folder, func(name string, _ fs.DirEntry, err error) error {
		isProduct := path.Ext(name) == ".go" && !strings.HasSuffix(name, "_test.go") && !strings.Contains(name, "/servertest/")
		if err != nil || !isProduct {
			return err
		}
		file, err := parser.ParseFile(token.NewFileSet(), path.Join("..", name), nil, parser.SkipObjectResolution)
		if err != nil {
			return err
		}
		for _, decl := range file.Decls {
			if function, ok := decl.(*ast.FuncDecl); ok {
				visit(file.Name.Name+"."+function.Name.Name, function)
			}
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
}

// membersOfAPool matches the method where it is passed on as a value. Only the name of the receiver tells it from a field.
var membersOfAPool = regexp.MustCompile(`\b(pool|lan|LAN|Lookup|Plan|cfg)\.Members$`)

func callsMembers(function *ast.FuncDecl) bool {
	for node := range ast.Preorder(function) {
		if value, ok := node.(*ast.SelectorExpr); ok && membersOfAPool.MatchString(types.ExprString(value)) {
			return true
		}
		call, ok := node.(*ast.CallExpr)
		if !ok {
			continue
		}
		if method, ok := call.Fun.(*ast.SelectorExpr); ok && slices.Contains([]string{"Members", "otherLiveMembers"}, method.Sel.Name) {
			return true
		}
	}
	return false
}
