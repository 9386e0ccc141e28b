package test

import (
	"go/ast"
	"go/token"
	"go/types"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// ownWaits lists the functions that seem to repeat a part of package sleep, each with the reason why it cannot use that package.
var ownWaits = map[string]string{
	"watches.backoff":     "its pauses grow with the square of the failures, and users see them",
	"agent.examineTokens": "it chooses one of two pauses, and neither grows",
	"reads.askAgain":      "the channel stands for one request, and is nil while none runs",
}

// The product has one backoff, one jitter and one signal. This test knows the usual ways to write another one, but not all ways.
func TestWaitsComeFromPackageSleep(t *testing.T) {
	t.Parallel()
	found := map[string]bool{}
	for _, folder := range []string{"agent", "command", "gossip", "internal", "rpc", "tlsutil"} {
		eachProductFunction(t, folder, func(name string, function *ast.FuncDecl) {
			for part, repeats := range map[string]func(*ast.FuncDecl) bool{"Backoff": growsPause, "Jitter": addsJitter, "Signal": replacesChannel} {
				if strings.HasPrefix(name, "sleep.") || !repeats(function) {
					continue
				}
				found[name] = true
				if ownWaits[name] == "" {
					t.Errorf("%s does the job of sleep.%s: use that, or give the reason in ownWaits", name, part)
				}
			}
		})
	}
	for name := range ownWaits {
		if !found[name] {
			t.Errorf("%s repeats nothing of package sleep: remove it from ownWaits", name)
		}
	}
}

var namesPause = regexp.MustCompile(`(?i)pause|wait|delay|retry|backoff|after|second|minute`)

// growsPause finds "pause *= 2", "x = min(2*x, limit)", "time.Second << n", and a function with the name backoff.
func growsPause(function *ast.FuncDecl) bool {
	isPause := func(e ast.Expr) bool { return namesPause.MatchString(types.ExprString(e)) }
	isShiftedPause := func(e *ast.BinaryExpr) bool { return e.Op == token.SHL && isPause(e.X) }
	grows := func(assign *ast.AssignStmt) bool {
		if assign.Tok == token.MUL_ASSIGN || assign.Tok == token.SHL_ASSIGN {
			return isPause(assign.Lhs[0])
		}
		return hasNode(assign, func(e *ast.BinaryExpr) bool {
			return e.Op == token.MUL && (assigns(assign, e.X) || assigns(assign, e.Y))
		})
	}
	return function.Name.Name == "backoff" || hasNode(function, isShiftedPause) || hasNode(function, grows)
}

var randomTime = regexp.MustCompile(`^(time\.Duration\(.*rand\.|\w*rand\.N\()`)

// addsJitter finds "pause + rand.N(pause)" and "pause -= rand.N(pause/8)". A random moment in a window, "rand.N(window)", is no jitter.
func addsJitter(function *ast.FuncDecl) bool {
	isRandom := func(e ast.Expr) bool { return randomTime.MatchString(types.ExprString(e)) }
	isSum := func(e *ast.BinaryExpr) bool {
		return (e.Op == token.ADD || e.Op == token.SUB) && (isRandom(e.X) || isRandom(e.Y))
	}
	adds := func(s *ast.AssignStmt) bool {
		return (s.Tok == token.ADD_ASSIGN || s.Tok == token.SUB_ASSIGN) && isRandom(s.Rhs[0])
	}
	return hasNode(function, isSum) || hasNode(function, adds)
}

// replacesChannel finds a function that closes a channel, and assigns to its variable or swaps it.
func replacesChannel(function *ast.FuncDecl) bool {
	return hasNode(function, func(call *ast.CallExpr) bool {
		if types.ExprString(call.Fun) != "close" || len(call.Args) != 1 {
			return false
		}
		replaces := func(s *ast.AssignStmt) bool { return assigns(s, call.Args[0]) }
		return strings.Contains(types.ExprString(call), ".Swap(") || hasNode(function, replaces)
	})
}

// assigns reports whether a statement gives a new value to an existing variable.
func assigns(s *ast.AssignStmt, variable ast.Expr) bool {
	return s.Tok == token.ASSIGN && slices.ContainsFunc(s.Lhs, func(e ast.Expr) bool { return types.ExprString(e) == types.ExprString(variable) })
}

func hasNode[N ast.Node](root ast.Node, matches func(N) bool) bool {
	for node := range ast.Preorder(root) {
		if n, ok := node.(N); ok && matches(n) {
			return true
		}
	}
	return false
}
