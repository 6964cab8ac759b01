"""Reverses one commit, and keeps all later work.

`changes` compares the states right before and right after the commit, which shows all that it did,
including cascades and triggers. `plan` chooses the tables, and makes the checks that need only
those states. `apply` uploads the changed rows into temporary tables, and then reverses them in one
transaction. What would be wrong raises `Refused`, and changes nothing. `doubts` and `indexes` find
what may be wrong, for warnings.
"""
