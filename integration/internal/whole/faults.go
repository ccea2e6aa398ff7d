package whole

// Fault is a kind of failure, or of an operator's action.
type Fault string

// Faults of an Event.
const (
	Cut         Fault = "cut"          // the link from Who to Whom breaks
	CutBoth     Fault = "cut both"     // the link between Who and Whom breaks
	Slow        Fault = "slow"         // messages from Who to Whom arrive later, by up to a second
	Isolate     Fault = "isolate"      // all links of Who break
	CutClient   Fault = "cut client"   // the link from the client to Who breaks
	CutAnswers  Fault = "cut answers"  // the link from Who to the client breaks
	Pause       Fault = "pause"        // nothing reaches or leaves Who, also not from or to the client; its timers still run
	Split       Fault = "split"        // members reach each other only in pairs: Raft has no quorum, but some keys have one
	Kill        Fault = "kill"         // Who is killed, and started again after Lasts; if that is 0, it stays dead
	Terminate   Fault = "terminate"    // Who is told to stop, as by SIGTERM, and started again after Lasts
	JoinRing    Fault = "join"         // a new member joins the ring
	JoinAndDie  Fault = "join, die"    // a new member joins the ring and is killed after Lasts
	MissingType Fault = "missing type" // a new member without the actor type joins the ring
	Standby     Fault = "standby"      // a new member follows the Raft log as a standby, is killed after Lasts, and is removed
	Stray       Fault = "stray"        // a second process with the id of Who and an empty directory runs for Lasts
	Hang        Fault = "hang"         // the disk of Who hangs for Lasts
	Break       Fault = "break"        // the disk of Who fails
	Fill        Fault = "fill"         // the disk of Who has only its reserve left for Lasts
	SetReplicas Fault = "set replicas" // the actor type gets Who replicas
	Cordon      Fault = "cordon"       // Who is cordoned for Lasts
	MoveKeys    Fault = "move keys"    // an operator names owners of keys, again and again for Lasts
	Reweigh     Fault = "reweigh"      // Who gets the weight Whom for a part of Lasts
)

// Faults of a Step that take members through their life cycle.
const (
	LongCrash      Fault = "crash for longer than remove_down_after"
	LongPartition  Fault = "partition for longer than remove_down_after"
	MissingStores  Fault = "start without the stores, and put them back"
	Clone          Fault = "start clones"
	DistantClone   Fault = "start clones that cannot reach the original"
	Retire         Fault = "retire, and start again"
	RetireAndCrash Fault = "retire, crash during the removal, and start again"
	RetireDead     Fault = "crash, retire, and start again"
	Shutdown       Fault = "leave until the restart"
	ZoneOutage     Fault = "crash of a zone for longer than remove_down_after"
	Rivals         Fault = "operators remove members at the same time, and add them again"
)

// Faults of a Step in which a new member inherits the tokens of the victim.
const (
	Replace        Fault = "replace"
	ReplaceDead    Fault = "crash, and replace"
	ReplaceRemoved Fault = "crash, replace while the leader removes it, and start again"
	ReplaceAborted Fault = "replace, and abort"
	ReplaceByDead  Fault = "replace, crash the new member, and start it again"
)

// Faults of a Step that change the program, address or store of members.
const (
	CorrectClock   Fault = "restart with a corrected clock"
	SwapAddress    Fault = "swap addresses with the other cluster while all members are dead"
	SwapWiped      Fault = "lose the disk, and swap addresses with the other cluster"
	LoseWALBlocks  Fault = "lose blocks at the end of the WAL"
	DeclareLost    Fault = "lose two members and their newest writes"
	Canary         Fault = "try a new schema version and roll it back"
	RollOut        Fault = "roll a new schema version out"
	Join           Fault = "add a member"
	JoinAndLeave   Fault = "add a member and remove it"
	RollingUpdate  Fault = "update to a program with another schema, other indexes or other messages"
	ReplaceProgram Fault = "replace the members by ones with another index function"
	Suspend        Fault = "suspend a machine, whose clocks stop"
)

// The lists from which scripts draw. A fault that is listed twice is drawn twice as often.
var (
	eventFaults = []Fault{Cut, CutBoth, CutBoth, Slow, Slow, Isolate, Kill, Kill, Terminate,
		JoinRing, JoinRing, JoinAndDie, MissingType, Stray, Hang, Hang, Break, Standby}
	steeringFaults = []Fault{Cordon, MoveKeys, Reweigh}
	// stallFaults are also drawn so short that they end within the deadline of a call.
	stallFaults     = []Fault{Cut, Cut, Cut, CutBoth, CutClient, CutAnswers, Pause, Pause}
	lifecycleFaults = []Fault{LongCrash, LongCrash, LongPartition, LongPartition, Retire, RetireAndCrash, RetireDead,
		Shutdown, MissingStores, MissingStores, Clone, DistantClone}
	// outageFaults and swapFaults may be added to a script with lifecycleFaults.
	outageFaults      = []Fault{ZoneOutage, Rivals}
	swapFaults        = []Fault{Replace, ReplaceDead, ReplaceRemoved, ReplaceAborted, ReplaceAborted, ReplaceByDead}
	maintenanceFaults = []Fault{CorrectClock, SwapAddress, SwapWiped, LoseWALBlocks, DeclareLost, DeclareLost,
		Canary, RollOut, JoinAndLeave}
)
