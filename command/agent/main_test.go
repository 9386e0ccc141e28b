package agent_test

import (
	"testing"

	"lictor/command"
	"lictor/command/clitest"
)

func TestMain(m *testing.M) { clitest.Main(m, command.Main, command.Run) }
