"""The procedures of procedures.py, in one module for each page of the manual. Each one leaves three healthy voters."""
