/* Ends a member in which an invariant of the store or of the commit path is broken, before that reaches the log or the base. */
#include "member.h"

#include <stdio.h>
#include <stdlib.h>

void end_on_broken(const char *invariant, const char *database)
{
	fprintf(stderr, "<3>an invariant is broken in database %s: %s. This is a bug in dqlite-python; please report it\n", database,
		invariant);
	abort();
}
